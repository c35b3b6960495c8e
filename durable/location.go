package durable

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"example.com/tenure"
)

// An Opener returns the backend that a URL names, and a function that releases its
// resources, which may be nil. It should not wait for the server: see [Probe].
type Opener func(ctx context.Context, url string) (backend Backend, close func() error, err error)

// Schemes maps the URL schemes that a program supports, such as "postgres", to their
// openers. The nil map supports only directories. The module
// example.com/tenure/durable/remote has openers for PostgreSQL and S3.
type Schemes map[string]Opener

// A Location is an opened directory or URL.
type Location struct {
	Backend Backend
	name    string
	close   func() error
}

// String returns the directory, or the URL without its credentials and parameters.
func (l *Location) String() string { return l.name }

// Close releases the connections of the backend.
func (l *Location) Close() error {
	if l.close == nil {
		return nil
	}
	return l.close()
}

var (
	// notDirectory matches URLs, also mistyped ones, and connection strings.
	notDirectory = regexp.MustCompile(`(?i)://|^\s*[a-z][a-z0-9+.-]+:|^[^/]*:.*@|(^|[\s;])(host|dbname|user|password)\s*=`)
	urlScheme    = regexp.MustCompile(`^([a-zA-Z][a-zA-Z0-9+.-]*)://`)
	urlPassword  = regexp.MustCompile(`(?s)^[^:]*://[^:@]*:(.+)@`)
	paramSecret  = regexp.MustCompile(`(?i)[?&][^=&]*(?:password|secret|token)[^=&]*=([^&]+)`)
)

// Open opens a directory, or a URL with one of the schemes. It refuses any other URL
// and connection string with [tenure.ErrInvalid]. Its errors contain no password.
func (s Schemes) Open(ctx context.Context, location string) (*Location, error) {
	if location == "" || location[0] == '~' {
		return nil, s.invalid(location)
	}
	if !notDirectory.MatchString(location) {
		return &Location{Backend: Dir(location), name: location}, nil
	}
	scheme := urlScheme.FindStringSubmatch(location)
	if scheme == nil {
		return nil, s.invalid("(a connection string)")
	}
	name := scheme[0] + publicPart(location[len(scheme[0]):])
	open := s[scheme[1]]
	if open == nil {
		return nil, s.invalid(name)
	}
	backend, close, err := open(ctx, location)
	if err != nil {
		return nil, fmt.Errorf("durable: open %s: %w", name, withoutSecrets(err, location, name))
	}
	return &Location{backend, name, close}, nil
}

func (s Schemes) invalid(name string) error {
	bound := "a directory without a leading ~; this program is built without support for URLs"
	if len(s) > 0 {
		bound = "a directory without a leading ~, or a URL that starts with " + strings.Join(slices.Sorted(maps.Keys(s)), ":// or ") + "://"
	}
	return &tenure.InvalidError{Field: "store", Value: tenure.Quote(name), Bound: bound}
}

// publicPart returns the host and path from what follows a URL's scheme. It does not
// use package url, because an unescaped password would be taken for a host or a path.
func publicPart(rest string) string {
	at := strings.LastIndex(rest, "@")
	end := strings.IndexAny(rest+"?", "?#; ")
	if end < at {
		return "..." // either part may be a password
	}
	return rest[at+1 : end]
}

// withoutSecrets replaces an error that quotes the URL or one of its passwords.
func withoutSecrets(err error, location, name string) error {
	text := strings.ReplaceAll(err.Error(), location, name)
	for _, match := range append(urlPassword.FindAllStringSubmatch(location, 1), paramSecret.FindAllStringSubmatch(location, -1)...) {
		text = strings.ReplaceAll(text, match[1], "xxxxx")
		if secret, err := url.PathUnescape(match[1]); err == nil {
			text = strings.ReplaceAll(text, secret, "xxxxx")
		}
	}
	if text == err.Error() {
		return err
	}
	return errors.New(text)
}
