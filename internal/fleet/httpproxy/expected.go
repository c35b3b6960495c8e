package httpproxy

import (
	"context"
	"io"
	"net/http"
	"reflect"
	"sync/atomic"
)

// An expectedBody is a body that the sender holds back until its first Read.
type expectedBody struct {
	io.ReadCloser
	requested atomic.Bool // a Read has begun
	received  atomic.Bool // a Read has returned, so the server has sent status 100
}

func (b *expectedBody) Read(p []byte) (int, error) {
	b.requested.Store(true)
	defer b.received.Store(true)
	return b.ReadCloser.Read(p)
}

// Close requests the body first, because the server's Close waits for it before Go 1.27.
func (b *expectedBody) Close() error {
	if !b.requested.Load() {
		_, _ = b.Read(make([]byte, 1))
	}
	return b.ReadCloser.Close()
}

// expectedKey is the context key of an expectedBody. Middleware inside [Proxy.Wrap] may replace Request.Body.
type expectedKey struct{}

// expectBody returns a copy of r with an expectedBody.
func expectBody(r *http.Request) *http.Request {
	body := &expectedBody{ReadCloser: r.Body}
	r = r.WithContext(context.WithValue(r.Context(), expectedKey{}, body))
	r.Body = body
	return r
}

// sendContinue sends status 100 if the sender may still hold the body back. Since Go 1.27, a
// handler cannot read that body if its response has started without this status.
func (x *Exchange) sendContinue() {
	body, ok := x.r.Context().Value(expectedKey{}).(*expectedBody)
	if !ok || body.received.Load() {
		return
	}
	w := x.w
	for !fromServer(reflect.TypeOf(w)) { // middleware could take the status for the final one
		wrapper, ok := w.(interface{ Unwrap() http.ResponseWriter })
		if !ok {
			return
		}
		w = wrapper.Unwrap()
	}
	w.WriteHeader(http.StatusContinue)
}
