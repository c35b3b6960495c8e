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
	"example.com/tenure/durable/internal/contract"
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
	warning string
	close   func() error
}

// String returns the directory, or the URL without its credentials and parameters.
func (l *Location) String() string { return l.name }

// Warning describes what looks mistyped in a location that was opened nevertheless, or
// returns "". Show it to the operator.
func (l *Location) Warning() string { return l.warning }

// Close releases the connections of the backend.
func (l *Location) Close() error {
	if l.close == nil {
		return nil
	}
	return l.close()
}

// hiddenName replaces a location in which a password cannot be found reliably.
const hiddenName = "(a connection string)"

var (
	// notDirectory matches URLs, also mistyped ones, and connection strings.
	notDirectory = regexp.MustCompile(`(?i)://|^\s*[a-z][a-z0-9+.-]+:|^[^/]*:.*@|(^|[\s;])(host|dbname|user|password)\s*=`)
	urlScheme    = regexp.MustCompile(`^([a-zA-Z][a-zA-Z0-9+.-]*)://`)
	urlPassword  = regexp.MustCompile(`(?s)^[^:]*://[^:@]*:(.+)@`)
	notPort      = regexp.MustCompile(`^[^/\[]*:\d*[^\d,/]`)
	paramSecret  = regexp.MustCompile(`(?i)[?&][^=&]*(?:password|secret|token)[^=&]*=([^&]+)`)
)

// mistakes are what templates, environment files and pasting leave in a location.
var mistakes = []struct {
	pattern *regexp.Regexp
	name    string
}{
	{regexp.MustCompile(`\$[({]|(^|/)\$[a-zA-Z_]|\{\{|<[^/]+>|^%\w+%|^(null|None|undefined)$`), "an unresolved variable"},
	{regexp.MustCompile("^[\"'`\\p{Pi}„]|[\"'`\\p{Pf}]$"), "quotes"},
	{regexp.MustCompile(`^\pZ|\pZ$|\p{Cc}|[\x{FEFF}\x{200B}]`), "surrounding spaces or invisible characters"},
	{regexp.MustCompile(`\s[#;](\D|[^/]*$)`), "a comment"},
	{regexp.MustCompile(`^-|^[\w-]*=|\s--`), "a flag or an assignment"},
	{regexp.MustCompile(`(?i)^[^/]*(:\d+(/|$)|@[^/]*[./])|^(\d+(\.\d+){3}|[^/]+\.amazonaws\.com)(/|$)|^(postgres|postgresql|s3|https?|file);?//`), "an address that lacks its scheme"},
}

func mistakeIn(location string) string {
	for _, m := range mistakes {
		if m.pattern.MatchString(location) {
			return m.name
		}
	}
	return ""
}

// Open opens a directory, or a URL with one of the schemes. It refuses any other URL
// and connection string with [tenure.ErrInvalid]. Its errors contain no password.
//
// It also refuses a directory that looks mistyped, such as $(DATABASE_URL) or
// 10.0.0.5:5432/notes, unless it already holds a store: see [Location.Warning].
func (s Schemes) Open(ctx context.Context, location string) (*Location, error) {
	if location == "" || location[0] == '~' {
		return nil, s.invalid(location, "")
	}
	if !notDirectory.MatchString(location) {
		return openDir(ctx, location)
	}
	scheme := urlScheme.FindStringSubmatch(location)
	if scheme == nil {
		return nil, s.invalid(hiddenName, mistakeIn(location))
	}
	name := scheme[0] + publicPart(location[len(scheme[0]):])
	open := s[scheme[1]]
	if open == nil {
		return nil, s.invalid(name, "")
	}
	backend, close, err := open(ctx, location)
	if err != nil {
		return nil, fmt.Errorf("durable: open %s: %w", name, withoutSecrets(err, location, name))
	}
	l := &Location{Backend: backend, name: name, close: close}
	if public, _, _ := strings.Cut(location[strings.LastIndex(location, "@")+1:], "?"); strings.Contains(public, "/") {
		l.warn(mistakeIn(public[strings.Index(public, "/"):]))
	}
	return l, nil
}

func openDir(ctx context.Context, path string) (*Location, error) {
	l := &Location{Backend: Dir(path), name: path}
	mistake := mistakeIn(path)
	if mistake == "" {
		return l, nil
	}
	if strings.ContainsAny(path, "@=") {
		l.name = hiddenName
	}
	for id := range l.Backend.IDs(ctx) {
		if contract.IsID(id) {
			l.warn(mistake)
			return l, nil
		}
	}
	return nil, &tenure.InvalidError{Field: "store", Value: tenure.Quote(l.name), Bound: "a directory or URL without " + mistake}
}

func (l *Location) warn(mistake string) {
	if mistake != "" {
		l.warning = "the location seems to contain " + mistake + "; if that is a mistake, move the data with 'tenure data copy' and 'tenure data adopt'"
	}
}

func (s Schemes) invalid(name, mistake string) error {
	bound := "a directory without a leading ~; this program is built without support for URLs: set Schemes in your program, or use a release build of tenure"
	if len(s) > 0 {
		bound = "a directory without a leading ~, or a URL that starts with " + strings.Join(slices.Sorted(maps.Keys(s)), ":// or ") + "://"
		if mistake != "" {
			bound += ", without " + mistake
		}
	}
	return &tenure.InvalidError{Field: "store", Value: tenure.Quote(name), Bound: bound}
}

// publicPart returns the host and path from what follows a URL's scheme. It does not
// use package url, because an unescaped password would be taken for a host or a path.
func publicPart(rest string) string {
	at := strings.LastIndex(rest, "@")
	end := strings.IndexAny(rest+"?", "?#; ")
	if end < at || notPort.MatchString(rest[at+1:end]) {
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
