package durable

import (
	"context"
	"errors"
	"fmt"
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
