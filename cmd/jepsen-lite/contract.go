package main

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"

	"example.com/tenure/internal/input"
	jepsenlite "example.com/tenure/jepsen-lite"
)

// An evidence keeps what a usage error shows of the responses. It is safe for concurrent use.
type evidence struct {
	mu        sync.Mutex
	exchanges map[[2]string]func() string // describes the latest of each flag and key
	written   map[string]bool             // the keys with an acknowledged write
	owned     map[string]bool             // the keys with an acknowledged write or a reported epoch
	reported  jepsenlite.Ack              // has each field that some response had
}

func (e *evidence) note(flag, key string, exchange func() string, ack jepsenlite.Ack, succeeded bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.exchanges == nil {
		e.exchanges, e.written, e.owned = make(map[[2]string]func() string), make(map[string]bool), make(map[string]bool)
	}
	e.exchanges[[2]string{flag, key}] = exchange
	e.written[key] = e.written[key] || succeeded && flag == "--write"
	e.owned[key] = e.owned[key] || e.written[key] || ack.Epoch != 0
	e.reported = jepsenlite.Ack{Epoch: max(e.reported.Epoch, ack.Epoch), Owner: max(e.reported.Owner, ack.Owner)}
}

func (e *evidence) state(key string) (written, owned bool, reported jepsenlite.Ack) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.written[key], e.owned[key], e.reported
}

// A shownError is an error with further lines, which are already escaped.
type shownError struct {
	error
	lines string
}

func (e shownError) Unwrap() error { return e.error }

// show adds the key's latest requests and responses to err.
func (e *evidence) show(err error, key string) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	shown := shownError{error: err}
	for _, flag := range []string{"--setup", "--write", "--read"} {
		if exchange, ok := e.exchanges[[2]string{flag, key}]; ok {
			shown.lines += fmt.Sprintf("last %s:\n%s", flag, exchange())
		}
	}
	return shown
}

// describe formats a request and its response. It shows no header's value that could be a credential.
func (c *httpClient) describe(req *http.Request, sent string, res *http.Response, body []byte, err error) string {
	var b strings.Builder
	line := func(format string, args ...any) {
		if text := strings.TrimSpace(c.conceal(fmt.Sprintf(format, args...))); len(text) > 1 {
			fmt.Fprintf(&b, "  %.300s\n", input.Escape(text))
		}
	}
	line("> %s %s", req.Method, req.URL.Redacted())
	for _, header := range c.headers {
		line("> %s", header)
	}
	line("> %s", sent)
	if res == nil {
		line("< %v", err)
		return b.String()
	}
	line("< %s", res.Status)
	for _, name := range slices.Sorted(maps.Keys(res.Header)) {
		if !slices.Contains([]string{"Date", "Content-Length", "Server", "Set-Cookie"}, name) {
			line("< %s: %s", name, res.Header.Get(name))
		}
	}
	line("< %.1000s", body)
	return b.String()
}

// isRejection reports whether a status says that repeating the request is futile. The
// exceptions are how services refuse a key that another replica owns, or shed load.
// A handler that fails on a request causes 500 or no response (status 0). So can a service
// that is starting, so these count only once the key has had an owner.
func isRejection(status int, owned bool) bool {
	if status == 0 || status == http.StatusInternalServerError {
		return owned
	}
	transient := []int{http.StatusRequestTimeout, http.StatusConflict, http.StatusMisdirectedRequest, http.StatusLocked, http.StatusTooEarly, http.StatusTooManyRequests}
	return status/100 == 4 && !slices.Contains(transient, status) || status == http.StatusNotImplemented
}

var (
	envPlaceholder   = regexp.MustCompile(`\{env:(\w+)\}`)
	credentialHeader = regexp.MustCompile(`(?i)auth|token|secret|password|cookie|api-?key`)
	passwordInText   = regexp.MustCompile(`://[^/:@\s]*:([^/@\s]+)@|(?i)(?:token|secret|password|api[-_]?key)(?:=|"\s*:\s*")([^{&"\s][^&"\s]*)`)
)

// loadSecrets reads the environment variables that headers name, and returns a warning for
// each credential that command.json will contain.
func (c *httpClient) loadSecrets(others []string) (warnings []string, err error) {
	if slices.ContainsFunc(placeholders(others...), func(name string) bool { return strings.HasPrefix(name, "env:") }) {
		return nil, errors.New("{env:NAME} works only in --header, because URLs and commands are logged. Replicas inherit the environment")
	}
	var conceal []string
	c.env = make(variables)
	for _, header := range c.headers {
		name, value, _ := strings.Cut(header, ":")
		if value = strings.TrimSpace(value); credentialHeader.MatchString(name) && value != "" && len(placeholders(value)) == 0 {
			warnings = append(warnings, fmt.Sprintf("command.json will contain the value of the header %s: write {env:NAME} to take it from the environment", name))
			conceal = append(conceal, value, "[hidden]")
		}
		for _, m := range envPlaceholder.FindAllStringSubmatch(value, -1) {
			secret := strings.TrimSpace(os.Getenv(m[1]))
			if secret == "" || strings.ContainsAny(secret, "\r\n") {
				return nil, fmt.Errorf("--header %s needs one line of text in the environment variable %s", name, m[1])
			}
			c.env["env:"+m[1]] = secret
			if len(secret) >= 4 { // a shorter one would match any text
				conceal = append(conceal, secret, m[0])
			}
		}
	}
	found := passwordInText.FindAllStringSubmatch(strings.Join(others, " "), -1)
	for _, m := range found {
		if secret := m[1] + m[2]; len(secret) >= 4 {
			conceal = append(conceal, secret, "[hidden]")
		}
	}
	if len(found) > 0 {
		warnings = append(warnings, "command.json will contain a credential from a URL, a body or the start command: use a header with {env:NAME}, or the service's environment")
	}
	c.conceal = strings.NewReplacer(conceal...).Replace
	return warnings, nil
}
