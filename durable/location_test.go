package durable

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"example.com/tenure"
)

var testSchemes = Schemes{
	"postgres": func(context.Context, string) (Backend, func() error, error) { return Dir("unused"), nil, nil },
	"broken": func(_ context.Context, url string) (Backend, func() error, error) {
		return nil, nil, fmt.Errorf("cannot parse %s (%s)", url, url[1:])
	},
}

func TestLocations(t *testing.T) {
	for location, want := range map[string]string{ // "" if it is refused
		"data":                                 "data",
		"/srv/a:b@c":                           "/srv/a:b@c",
		"./backup:1":                           "./backup:1",
		"postgres://app:s3cret@db:5432/app":    "postgres://db:5432/app",
		"postgres://app:s3/c@ret@db/app?a=b":   "postgres://db/app",
		"postgres://db/app?password=s3cret":    "postgres://db/app",
		"postgres://db/app?password=a@s3cret":  "postgres://...",
		"postgres://app:s3cret?@db/app":        "postgres://...",
		"postgres://app:s3cret/app":            "postgres://...",
		"postgres://a:1,[::1]:2/app":           "postgres://a:1,[::1]:2/app",
		"postgres//app:s3cret@db/app":          "",
		`"postgres://app:s3cret@db/app"`:       "",
		"":                                     "",
		"~/data":                               "",
		"mysql://app:s3cret@db/app":            "",
		"postgres:/app:s3cret@db/app":          "",
		" postgres://app:s3cret@db/app":        "",
		"jdbc:postgresql://db?password=s3cret": "",
		"a:s3cret@tcp(db)/app":                 "",
		"host=db password=s3cret":              "",
	} {
		l, err := testSchemes.Open(t.Context(), location)
		switch {
		case want == "" && (!errors.Is(err, tenure.ErrInvalid) || strings.Contains(err.Error(), "s3cret")):
			t.Errorf("%q: %v", location, err)
		case want != "" && (err != nil || l.String() != want || l.Close() != nil):
			t.Errorf("%q: %v, %v; want %s", location, l, err, want)
		}
	}
}

func TestMistypedDirectoryOpensOnlyIfItHoldsAStore(t *testing.T) {
	t.Chdir(t.TempDir())
	for want, paths := range map[string][]string{
		"variable":  {"$(DATABASE_URL)", "${DATABASE_URL}", "$STORE/notes", "data/$(POD)", "{{ .Values.store }}", "<no value>", "%STORE%", "null"},
		"quotes":    {`"/srv/store"`, "'store'", "“/srv/store”", "`pwd`/store"},
		"invisible": {"store\r", "store\n", " /srv/store", "store ", "store\u00a0", "\ufeff/srv/store"},
		"comment":   {"store # shared", "store #2", "store #was /srv/store"},
		"flag":      {"--log-json", "-", "TENURE_STORE=/srv/store", "=/srv/store", "store --verbose"},
		"scheme":    {"10.0.0.5:5432/notes", "[::1]:5432/notes", "10.0.0.5/notes", "app@db/notes", "postgres//db/notes", "b.s3.amazonaws.com/notes"},
	} {
		for _, path := range paths {
			if _, err := testSchemes.Open(t.Context(), path); !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), want) {
				t.Errorf("%q: got %v, want an error about %s", path, err, want)
			}
			if _, err := os.Stat(path); err == nil {
				t.Errorf("%q was created", path)
			}
			if _, err := Dir(path).Swap(t.Context(), probeID, "", []byte("head")); err != nil {
				t.Fatal(err)
			}
			if l, err := testSchemes.Open(t.Context(), path); err != nil || !strings.Contains(l.Warning(), want) {
				t.Errorf("%q with a store: got %v, %v; want a warning about %s", path, l, err, want)
			}
		}
	}
}

func TestWarningsAboutLocations(t *testing.T) {
	for location, warns := range map[string]bool{
		"/srv/My files (copy 2)/é-井": false, "/srv/ann's/a=b": false, "data//store": false, "./10.0.0.5": false, "v1.2/store": false,
		"postgres://app:$(x)'@db:5432/app?password={{": false, "postgres://10.0.0.5": false, "/srv/project #2/store": false,
		"postgres://db/$(NAME)": true, "postgres://db/app\n": true,
	} {
		if l, err := testSchemes.Open(t.Context(), location); err != nil || (l.Warning() != "") != warns {
			t.Errorf("%q: got %#v, %v", location, l, err)
		}
	}
}

func FuzzLocationHidesThePassword(f *testing.F) {
	f.Add("", "")
	f.Add("p?/", "@#%41")
	f.Fuzz(func(t *testing.T, before, after string) {
		const secret = "s3cret"
		for scheme := range map[string]bool{"postgres": true, "broken": true, "unknown": true} {
			l, err := testSchemes.Open(t.Context(), scheme+"://app:"+before+secret+after+"@db/app")
			if text := fmt.Sprint(l, err); strings.Contains(text, secret) {
				t.Error(text)
			}
		}
	})
}
