package host

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const controlPath = "/_tenure"

// sentKey is the context key of a *bool that is set at a request's first attempt.
type sentKey struct{}

// newTransport returns a transport to the application that sends each request at most once.
func newTransport(socket string) *http.Transport {
	return &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			for {
				conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
				if !errors.Is(err, syscall.EAGAIN) { // unlike TCP, a full backlog refuses
					return conn, err
				}
				time.Sleep(2 * time.Millisecond)
			}
		},
		// The transport repeats requests that look idempotent, and calls Proxy before each attempt.
		Proxy: func(r *http.Request) (*url.URL, error) {
			sent := r.Context().Value(sentKey{}).(*bool)
			if *sent {
				return nil, errors.New("the application closed the connection without a response")
			}
			*sent = true
			return nil, nil
		},
		// Common servers close an idle connection after 2 s or more, which would race with a request.
		IdleConnTimeout: time.Second, MaxIdleConnsPerHost: 1024, DisableCompression: true,
	}
}

func send(ctx context.Context, via *http.Transport, r *http.Request) (*http.Response, error) {
	r.URL.Scheme, r.URL.Host = "http", "localhost"
	return via.RoundTrip(r.WithContext(context.WithValue(ctx, sentKey{}, new(bool))))
}

// control makes a control call on a new connection. t is nil for hello.
func (a *application) control(ctx context.Context, call string, t *tenant) (*http.Response, error) {
	fresh := a.transport.Clone()
	fresh.DisableKeepAlives = true
	request := &http.Request{Method: http.MethodPost, URL: &url.URL{Path: controlPath}, Header: http.Header{"Tenure-Control": {call}}}
	if t != nil {
		t.identify(request.Header)
	}
	r, err := send(ctx, fresh, request)
	if err == nil {
		_ = r.Body.Close() // the status and the headers are the result
	}
	return r, err
}

// identify sets the headers that name a tenant, as far as it has them.
func (t *tenant) identify(h http.Header) {
	h["Tenure-Tenant"] = []string{url.PathEscape(t.name)}
	if t.epoch != 0 {
		h["Tenure-Epoch"] = []string{strconv.FormatUint(t.epoch, 10)}
	}
	if t.db != nil {
		h["Tenure-Database"] = []string{(&url.URL{Path: t.db.Path()}).EscapedPath()}
	}
}

// copyHeader copies the end-to-end headers, except for those of the protocol.
func copyHeader(to, from http.Header) {
	for name, values := range from {
		switch name {
		case "Connection", "Keep-Alive", "Proxy-Connection", "Proxy-Authorization", "Te", "Trailer", "Transfer-Encoding", "Upgrade", "Expect":
		default: // CGI-style servers take an underscore for a dash
			if !hasPrefixFold(name, "Tenure-") && !hasPrefixFold(name, "Tenure_") {
				to[name] = values
			}
		}
	}
}

// copyUpgrade permits only WebSockets: inside a tunnel of HTTP/2, a client could set any header.
func copyUpgrade(to, from http.Header) {
	if strings.EqualFold(from.Get("Upgrade"), "websocket") {
		to["Connection"], to["Upgrade"] = []string{"Upgrade"}, []string{"websocket"}
	}
}

func hasPrefixFold(s, prefix string) bool {
	return len(s) >= len(prefix) && strings.EqualFold(s[:len(prefix)], prefix)
}
