package input

import (
	"bytes"
	"compress/gzip"
	"errors"
	"flag"
	"io"
	"os"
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
		"1 hour ago": "03-01 07:00:00", "2d ago": "02-27 08:00:00", "1 Day, 30 mins ago": "02-28 07:30:00", "1d12h": "02-27 20:00:00", "now": "03-01 08:00:00",
		"2025-01-31 03:12:00 UTC": "01-31 03:12:00", "2025-01-31 03:12:00 +0200": "01-31 01:12:00", "2025-01-31 03:12:00.5 -0500 EST": "01-31 08:12:00",
		"2025/01/31 03:12:00": "01-31 02:12:00", "1738293120": "01-31 03:12:00", "1738293120500": "01-31 03:12:00", "07:30 UTC": "03-01 07:30:00",
		"2025-01-31": "01-30 23:00:00", "2025-01-31T03:12+02:00": "01-31 01:12:00",
		"2025-01-31 03:12 CST": "", "01/02/2025": "", "20250131": "", "99999999 weeks ago": "",
	} {
		got, err := Time("at", text, now)
		if (err != nil) != (want == "") || err == nil && got.UTC().Format("01-02 15:04:05") != want {
			t.Errorf("%q: got %v, %v; want %s UTC", text, got, err, want)
		}
	}
}

func FuzzTime(f *testing.F) {
	f.Add("1 day 2h ago")
	f.Add("2025/01/31 03:12:00 +0200 EET")
	now := time.Date(2025, 3, 1, 9, 0, 0, 0, time.UTC)
	f.Fuzz(func(t *testing.T, text string) {
		if at, err := Time("at", text, now); err == nil && at.After(now) {
			t.Errorf("%v is in the future", at)
		}
	})
}

func TestRedact(t *testing.T) {
	for text, want := range map[string]string{
		"open -----BEGIN EC PRIVATE KEY-----\nMIG\n-----END EC PRIVATE KEY-----: gone": "open -----BEGIN EC PRIVATE KEY-----***: gone",
		`"-----BEGIN PRIVATE KEY-----\nMIG`:                                            `"-----BEGIN PRIVATE KEY-----***`,
		"open LS0tLS1CRUdJTiBQUklW==: gone":                                            "open ***: gone",
		"parse `postgres://app:s3@c/ret@db/x`: bad":                                    "parse `postgres://app:***@db/x`: bad",
		"mkdir postgres:/app:s3cret@db":                                                "mkdir postgres:/app:***@db",
		"user:ann@example.com":                                                         "user:ann@example.com",
		"redis://:s3cret@db":                                                           "redis://:***@db",
		`user=app password='a b\'c' host=db`:                                           "user=app password=*** host=db",
		"https://s3/x?X-Amz-Signature=abc&password=p&a=b":                              "https://s3/x?X-Amz-Signature=***&password=***&a=b",
		"addr=h%3A1&hop=ABCDEFGH234567XYht&v=1":                                        "addr=h%3A1&hop=****************ht&v=1",
		"Authorization: Bearer ABCDEFGHIJKLMNOPQRST":                                   "Authorization: Bearer ***",
		"postgres://app@db:5432/x for ann@example.com":                                 "postgres://app@db:5432/x for ann@example.com",
		`key "notes/t/ann@example.com": shop=1`:                                        `key "notes/t/ann@example.com": shop=1`,
	} {
		if got := Redact(text); got != want {
			t.Errorf("Redact(%q) = %q, want %q", text, got, want)
		}
	}
}

func TestPathExpandsHomeUnlessItExistsAsWritten(t *testing.T) {
	t.Setenv("HOME", "/home/ann")
	t.Chdir(t.TempDir())
	if err := os.MkdirAll("~/old", 0o700); err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]string{"~/new": "/home/ann/new", "~/old": "~/old", "~bob/x": "", "~x": "~x", "a/~/b": "a/~/b"} {
		if got, err := Path("data", text); got != want || (err != nil) != (want == "") {
			t.Errorf("Path(%q) = %q, %v; want %q", text, got, err, want)
		}
	}
}

func TestReadFileRefuses(t *testing.T) {
	for path, want := range map[string]string{
		"/dev/zero":                             "/dev/zero is larger than the limit of 32 MiB",
		"-----BEGIN PRIVATE KEY----- MIGsecret": "instead of its path",
		"MIGsecret\nMIGsecret":                  "instead of its path",
		strings.Repeat("MIGsecret", 20):         "instead of its path",
	} {
		if _, err := ReadFile(path); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "MIGsecret") {
			t.Errorf("ReadFile(%q): %v", path, err)
		}
	}
}
