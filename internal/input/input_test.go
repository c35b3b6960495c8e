package input

import (
	"bytes"
	"compress/gzip"
	"errors"
	"flag"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/tenure"
)

func TestRepeatedListFlagAddsUp(t *testing.T) {
	var got List
	flags := flag.NewFlagSet("", flag.ContinueOnError)
	flags.Var(&got, "x", "")
	if err := flags.Parse([]string{"-x", "a, b,", "-x", "n1= h:1 n2 =h:2\r\n", "-x", ",\nc", "-x", ""}); err != nil {
		t.Fatal(err)
	}
	if want := (List{"a", "b", "n1=h:1", "n2=h:2", "c"}); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAddr(t *testing.T) {
	for text, want := range map[string]string{
		" h:1\n": "h:1", "HTTP://h:1/": "h:1", "https://[::1]:2": "[::1]:2", ":7400": ":7400",
		"h": "", "h:0": "", "h:65536": "", "ftp://h:1": "", "http://h:1/v1": "", "u@h:1": "", "n1=h:1": "", "": "",
	} {
		if got, err := Addr("addr", text); got != want || errors.Is(err, tenure.ErrInvalid) != (want == "") {
			t.Errorf("Addr(%q) = %q, %v; want %q", text, got, err, want)
		}
	}
}

func TestChoice(t *testing.T) {
	if got, err := Choice("o", " JSON\n", "table", "json"); got != "json" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
	if _, err := Choice("o", "x", "a", "b", "c"); err == nil || err.Error() != `invalid o "x": must be a, b or c` {
		t.Errorf("got %v", err)
	}
}

func TestOpen(t *testing.T) {
	var zipped bytes.Buffer
	w := gzip.NewWriter(&zipped)
	io.WriteString(w, bom+"text")
	w.Close()
	for _, c := range []struct {
		saved, want string
		err         error
	}{
		{"", "", nil}, {"x", "x", nil}, {bom + "text", "text", nil}, {zipped.String(), "text", nil},
		{zipped.String()[:zipped.Len()-2], "text", io.ErrUnexpectedEOF}, {"\xff\xfet\x00", "", ErrUTF16},
	} {
		var got []byte
		r, err := Open("-", strings.NewReader(c.saved))
		if err == nil {
			got, err = io.ReadAll(r)
		}
		if string(got) != c.want || !errors.Is(err, c.err) {
			t.Errorf("%q: got %q, %v; want %q, %v", c.saved, got, err, c.want, c.err)
		}
	}
}

func TestShellQuote(t *testing.T) {
	for text, want := range map[string]string{"": "''", "r1/ab": "r1/ab", "a b": "'a b'", "it's": `'it'\''s'`, "$x": "'$x'", "ü": "'ü'"} {
		if got := ShellQuote(text); got != want {
			t.Errorf("ShellQuote(%q) = %s, want %s", text, got, want)
		}
	}
}

func TestEscape(t *testing.T) {
	const text = "ü\x1b[2J\n\u202e"
	if got := Escape(text); got != `ü\x1b[2J\n\u202e` {
		t.Errorf("Escape: %q", got)
	}
	if got := EscapeLines(text); got != `ü\x1b[2J`+"\n"+`\u202e` {
		t.Errorf("EscapeLines: %q", got)
	}
}

func TestTime(t *testing.T) {
	now := time.Date(2025, 3, 1, 9, 0, 0, 0, time.FixedZone("", 3600))
	for text, want := range map[string]string{
		"3:12": "03-01 02:12:00", " 23:00:05\n": "02-28 22:00:05", "2025-01-31 03:12": "01-31 02:12:00", "2025-01-31t03:12:00.5z": "01-31 03:12:00",
		"2025-01-31T03:12:00.000+0200": "01-31 01:12:00", "90m ago": "03-01 06:30:00", "-1h": "03-01 07:00:00", "2025-03-02": "", "soon": "", "": "",
	} {
		got, err := Time("at", text, now)
		if (err != nil) != (want == "") || err == nil && got.UTC().Format("01-02 15:04:05") != want {
			t.Errorf("%q: got %v, %v; want %s UTC", text, got, err, want)
		}
	}
}
