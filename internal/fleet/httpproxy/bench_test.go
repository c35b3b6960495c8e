package httpproxy_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

type discard struct{ header http.Header }

func (d discard) Header() http.Header       { return d.header }
func (discard) WriteHeader(int)             {}
func (discard) Write(p []byte) (int, error) { return len(p), nil }

// BenchmarkHandle measures a request without the client's connection. The request
// workload in bench compares whole requests with net/http.
func BenchmarkHandle(b *testing.B) {
	s := newService(b)
	s.handshake = true
	s.routes = func(r *replica) http.Handler {
		return r.Handle(ann, func(w http.ResponseWriter, r *http.Request, name string) error {
			io.Copy(io.Discard, r.Body)
			return sayName(w, r, name)
		})
	}
	owner, entry := s.start()
	for _, at := range []*replica{owner, entry} {
		b.Run(at.name, func(b *testing.B) {
			body := strings.NewReader("hello")
			w, r := discard{http.Header{}}, httptest.NewRequestWithContext(b.Context(), "POST", "/", body)
			b.ReportAllocs()
			for b.Loop() {
				body.Reset("hello")
				at.server.Handler.ServeHTTP(w, r)
			}
		})
	}
}
