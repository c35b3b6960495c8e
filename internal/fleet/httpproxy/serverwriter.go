package httpproxy

import (
	"context"
	"errors"
	"io"
	"net/http"
	"reflect"
	"sync"
	"time"

	"example.com/tenure/internal/fleet/link"
)

// A hiddenWriter holds the server's writer, which middleware without Unwrap hides. Without its deadlines,
// a request that has waited would run after its WriteTimeout, and lose its response.
type hiddenWriter struct {
	valve *link.Valve // valve is nil unless the request's body is a valveBody.

	mu sync.Mutex
	w  http.ResponseWriter // w is nil once the request has ended.
}

type hiddenWriterKey struct{}

// A valveBody is the body of an HTTP/2 request. Other requests share its connection, so it needs its own valve.
type valveBody struct {
	io.ReadCloser
	valve *link.Valve
}

func (b *valveBody) Read(p []byte) (int, error) { return b.valve.ReadBelow(b.ReadCloser, p) }

// rememberWriter adds w to the request's context until forget is called, if the fleet may have to extend
// a timeout or to interrupt an upload. It changes the request in place, as a ServeMux does, because outer
// middleware would not see the pattern of a copy.
func rememberWriter(w http.ResponseWriter, r *http.Request) (forget func()) {
	server, ok := r.Context().Value(http.ServerContextKey).(*http.Server)
	// A forward reads a shorter body before it starts, unless middleware expands that body, or the client waits
	// for status 100.
	streams := r.ContentLength < 0 || r.ContentLength > mostKept || r.Header["Content-Encoding"] != nil || r.Header["Expect"] != nil
	// Under an h2c handler, every stream inherits this request's context, and must not set the shared connection's deadlines.
	switchesToHTTP2 := r.Method == "PRI" || r.Header["Http2-Settings"] != nil
	if !ok || switchesToHTTP2 || !streams && server.ReadTimeout <= 0 && server.WriteTimeout <= 0 {
		return func() {}
	}
	hidden := &hiddenWriter{w: w}
	if r.ProtoMajor == 2 && (streams || server.ReadTimeout > 0 && r.ContentLength > 0) && hasBody(r) && fromServer(reflect.TypeOf(r.Body)) {
		hidden.valve = link.NewValve()
		r.Body = &valveBody{r.Body, hidden.valve}
	}
	*r = *r.WithContext(context.WithValue(r.Context(), hiddenWriterKey{}, hidden))
	return func() {
		hidden.mu.Lock()
		defer hidden.mu.Unlock()
		hidden.w = nil // The handler of an http.TimeoutHandler can outlast its request.
	}
}

// useHiddenWriter calls use with the writer that Wrap has received for a request, unless that request has ended.
func useHiddenWriter(r *http.Request, use func(http.ResponseWriter)) {
	hidden, ok := r.Context().Value(hiddenWriterKey{}).(*hiddenWriter)
	if !ok {
		return
	}
	hidden.mu.Lock()
	defer hidden.mu.Unlock()
	if hidden.w != nil {
		use(hidden.w)
	}
}

// bypassMiddleware is like useHiddenWriter, for a use that affects the response. It does nothing if the request has
// a deadline, because an http.TimeoutHandler may then send its own response at any time. That response lacks
// Connection: close, so a server in full-duplex mode would take the rest of the body for the next request.
func (x *Exchange) bypassMiddleware(use func(http.ResponseWriter)) {
	if _, limited := x.arrived.Context().Deadline(); !limited {
		useHiddenWriter(x.arrived, use)
	}
}

// deadlineSetter returns a function that applies set to w, or else to the writer that w hides.
func deadlineSetter(w http.ResponseWriter, r *http.Request, set func(*http.ResponseController, time.Time) error) func(time.Time) error {
	return func(t time.Time) error {
		err := set(http.NewResponseController(w), t)
		if errors.Is(err, http.ErrNotSupported) {
			useHiddenWriter(r, func(w http.ResponseWriter) { err = set(http.NewResponseController(w), t) })
		}
		return err
	}
}
