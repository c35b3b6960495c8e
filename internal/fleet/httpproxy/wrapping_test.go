package httpproxy_test

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/internal/fleet/httpproxy"
	"example.com/tenure/internal/fleet/link"
)

func TestSignedEncodingReachesTheOwnersMiddleware(t *testing.T) {
	s := newService(t)
	s.routes = func(at *replica) http.Handler {
		h := at.Handle(ann, sayName)
		return at.Wrap(http.MaxBytesHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPut && r.Header.Get("Content-Encoding") != "gzip" {
				http.Error(w, "bad signature", http.StatusForbidden)
				return
			}
			h.ServeHTTP(w, r)
		}), 1<<30))
	}
	_, entry := s.start()
	conn := must(net.Dial("tcp", entry.addr))
	defer conn.Close()
	io.WriteString(conn, "PUT /t/ann HTTP/1.1\r\nHost: a\r\nAuthorization: AWS4-HMAC-SHA256 SignedHeaders=content-encoding;host\r\n"+
		"Content-Encoding: gzip\r\nTransfer-Encoding: chunked\r\n\r\n3\r\n\x1f\x8b\x08\r\n0\r\n\r\n")
	s.want(must(http.ReadResponse(bufio.NewReader(conn), nil)).Status, "200")
}

// An h2c handler serves all streams of a connection with the context of its first request. A stream that
// found that request's writer there would interrupt the whole connection.
func TestWrapLeavesTheContextOfAnH2CConnectionAlone(t *testing.T) {
	ctx := context.WithValue(t.Context(), http.ServerContextKey, &http.Server{ReadTimeout: time.Minute})
	preface := httptest.NewRequestWithContext(ctx, "PRI", "*", nil)
	upgrade := httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil)
	upgrade.Header.Set("HTTP2-Settings", "")
	proxy := &httpproxy.Proxy{Local: new(link.Local)}
	for _, r := range []*http.Request{preface, upgrade} {
		proxy.Wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.Context() != ctx {
				t.Errorf("Wrap has changed the context of %s", r.Method)
			}
		})).ServeHTTP(httptest.NewRecorder(), r)
	}
}

func TestWrapWarnsOnceAboutAnUnknownType(t *testing.T) {
	inRollout(t, "HTTP1", func(w http.ResponseWriter, _ *http.Request, at string) { io.WriteString(w, at) }, func(s *rollout) {
		const warning = "a type that the fleet does not know"
		ctx := context.WithValue(s.Context(), http.ServerContextKey, new(http.Server))
		wrapped := s.old.Wrap(http.NotFoundHandler())
		request := func(h http.Handler, body io.ReadCloser) {
			r := httptest.NewRequestWithContext(ctx, http.MethodPut, "/", nil)
			r.Body = body
			h.ServeHTTP(httptest.NewRecorder(), r)
		}
		for _, body := range []io.ReadCloser{nil, http.NoBody, io.NopCloser(strings.NewReader("a"))} {
			request(wrapped, body)
			request(http.TimeoutHandler(http.MaxBytesHandler(wrapped, 10), time.Minute, ""), body)
		}
		synctest.Wait()
		if s.log.count(warning) != 0 {
			s.Error("middleware has caused the warning")
		}
		// No server uses the type of a client's response body, so it stands for a renamed type.
		response := must(s.client.Get(s.old.url()))
		defer response.Body.Close()
		request(wrapped, response.Body)
		request(wrapped, response.Body)
		synctest.Wait()
		if n := s.log.count(warning); n != 1 {
			s.Errorf("%T has caused %d warnings, want 1", response.Body, n)
		}
	})
}
