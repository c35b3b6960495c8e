// Package httpproxy forwards HTTP requests between replicas and buffers responses.
package httpproxy

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"

	"example.com/tenure"
)

const (
	// mostKept is how much of an answer is kept back until the tenant's lease
	// has been looked at again, and how much of a request's body is kept so that
	// it can be passed on a second time.
	mostKept = 1 << 20

	// PassedBy is the header of a request that a replica has passed on. It is
	// not passed on again.
	PassedBy = "Tenure-Fleet-Passed-By"
	// Undone is the header of an answer which says that nothing was done for
	// the request.
	Undone = "Tenure-Fleet-Undone"
)

// NewRequest prepares r for forwarding by the named replica.
func NewRequest(r *http.Request, transport http.RoundTripper, by string) *Request {
	return &Request{request: r, body: replay{rest: r.Body}, transport: transport, by: by}
}

// A Request is a request on its way to the tenant's owner.
type Request struct {
	request   *http.Request
	body      replay
	transport http.RoundTripper
	by        string
}

// errUndone says that nothing was done for a request that was passed on.
var errUndone = errors.New("nothing was done")

// Forward passes the request on and answers it. It returns true, without an answer,
// if nothing was done for the request and it can be passed on again.
func (p *Request) Forward(gone context.Context, w http.ResponseWriter, addr string, isNew bool) (again bool, failure error) {
	// A frozen owner takes the request and says nothing.
	ctx, cancel := context.WithCancel(p.request.Context())
	defer cancel()
	defer context.AfterFunc(gone, cancel)()
	target := &url.URL{Scheme: "http", Host: addr}
	if strings.Contains(addr, "://") {
		if u, err := url.Parse(addr); err == nil {
			target = u
		}
	}
	var sent atomic.Bool // or a part of it: who can't be reached after that may have done it before
	r := p.Rewind(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{WroteHeaders: func() { sent.Store(true) }}))
	proxy := &httputil.ReverseProxy{
		Transport: p.transport,
		Rewrite: func(pr *httputil.ProxyRequest) {
			// Handlers before this one may have taken a part of the path away, and
			// those of the other replica do it, too. The proxy has taken away what it
			// can't read of the query.
			if came, err := url.ParseRequestURI(r.RequestURI); err == nil {
				pr.Out.URL.Path, pr.Out.URL.RawPath, pr.Out.URL.RawQuery = came.Path, came.RawPath, came.RawQuery
			}
			pr.SetURL(target)
			pr.Out.Host = pr.In.Host
			pr.Out.Header["X-Forwarded-For"] = pr.In.Header["X-Forwarded-For"]
			pr.SetXForwarded()
			pr.Out.Header.Set(PassedBy, p.by)
			// http's transport repeats a request that has one of these by itself when the
			// connection breaks, done or not. It knows them only as they are spelled here.
			for _, name := range []string{"Idempotency-Key", "X-Idempotency-Key"} {
				if key, ok := pr.Out.Header[name]; ok {
					delete(pr.Out.Header, name)
					pr.Out.Header[strings.ToLower(name)] = key
				}
			}
		},
		ModifyResponse: func(response *http.Response) error {
			nothing := response.Header.Get(Undone) != ""
			response.Header.Del(Undone)
			if nothing && !(isNew && response.StatusCode == http.StatusNotFound) { // else nobody knows more of it
				return errUndone
			}
			for name := range response.Header { // handlers around this one have said it, and those around the owner's, too
				w.Header().Del(name)
			}
			return nil
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			var dial *net.OpError
			never := errors.Is(err, errUndone) || errors.As(err, &dial) && dial.Op == "dial" && !sent.Load()
			if again = never && p.body.whole() && p.request.Context().Err() == nil; !again {
				failure = &tenure.UnavailableError{MaybeApplied: !never, Reason: "the request was passed on to " + addr, Err: err}
			}
		},
	}
	proxy.ServeHTTP(w, r)
	return again, failure
}

// Rewind returns the request as it came, with all of its body.
func (p *Request) Rewind(ctx context.Context) *http.Request {
	r := p.request.Clone(ctx)
	if r.Body != nil && r.Body != http.NoBody {
		r.Body = p.body.again()
		r.GetBody = func() (io.ReadCloser, error) {
			if !p.body.whole() {
				return nil, errors.New("the body is too long to be sent again")
			}
			return p.body.again(), nil
		}
	}
	return r
}
