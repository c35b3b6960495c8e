package httpproxy_test

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"

	"example.com/tenure/fleet"
	"example.com/tenure/internal/freeport"
)

// eachTransport runs a test with services that use neither Listener nor Wrap.
func eachTransport(t *testing.T, test func(*service)) {
	var h2 http.Protocols
	h2.SetUnencryptedHTTP2(true)
	for name, transport := range map[string]http.RoundTripper{
		"default": nil, "opaque": opaque{&http.Transport{}}, "HTTP2": &http.Transport{Protocols: &h2},
	} {
		t.Run(name, func(t *testing.T) {
			s := newService(t)
			s.configure = func(c *fleet.Config[string]) { impatient(c); c.Transport = transport }
			test(s)
		})
	}
}

func TestServerWithOtherRoutesGetsNoRequest(t *testing.T) {
	for _, status := range []int{200, 404, 405} {
		eachTransport(t, func(s *service) {
			owner, entry := s.own(s.joinAt("owner", freeport.For(t))), s.join("entry")
			s.want(s.send("POST", entry.url(), ""), "200 owner")
			owner.server.Close()
			other := &http.Server{Protocols: owner.server.Protocols, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if w.WriteHeader(status); r.Method != "OPTIONS" {
					s.Errorf("a server that responds with %d received %s", status, r.Method)
				}
			})}
			go other.Serve(must(net.Listen("tcp", owner.addr)))
			defer other.Close()
			var requests sync.WaitGroup
			for range 4 {
				requests.Go(func() { s.want(s.send("POST", entry.url(), "data"), "503") })
			}
			requests.Wait()
			s.want(s.send("POST", entry.url(), "data"), "503", "not applied")
		})
	}
}

func TestMiddlewareDropsAnonymousRequests(t *testing.T) {
	eachTransport(t, func(s *service) {
		s.routes = scenario{middleware: before(func(_ http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Authorization") == "" {
				panic(http.ErrAbortHandler)
			}
		})}.handler
		_, entry := s.start()
		s.want(s.send("POST", entry.url(), "", "Authorization", "secret"), "200")
	})
}

// CORS middleware hides the other server from the check, so only its response exposes it.
func TestUnexposedServerAcknowledgesNothing(t *testing.T) {
	eachTransport(t, func(s *service) {
		owner, entry := s.own(s.joinAt("owner", freeport.For(t))), s.join("entry")
		s.want(s.send("POST", owner.url(), ""), "200 owner")
		owner.server.Close()
		other := &http.Server{Protocols: owner.server.Protocols, Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Access-Control-Allow-Origin", "*")
		})}
		go other.Serve(must(net.Listen("tcp", owner.addr)))
		defer other.Close()
		s.want(s.send("POST", entry.url(), ""), "503", "may have been")
	})
}

// An idempotency cache at the owner responds without calling Handle.
func TestMiddlewareRespondsAtOwner(t *testing.T) {
	eachTransport(t, func(s *service) {
		s.routes = func(at *replica) http.Handler {
			return scenario{middleware: func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if at.name == "owner" && r.Method == "POST" {
					io.WriteString(w, "cached")
					return
				}
				next.ServeHTTP(w, r)
			}}.handler(at)
		}
		_, entry := s.start()
		s.want(s.send("POST", entry.url(), ""), "200 cached")
	})
}

// A sidecar keeps its connections open while the server behind it changes.
func TestServerChangesBehindSidecar(t *testing.T) {
	var backend atomic.Pointer[url.URL]
	sidecar := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(backend.Load()) }})
	defer sidecar.Close()
	other := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.Method == "POST" {
			t.Error("the other server received a write")
		}
	}))
	defer other.Close()
	s := newService(t)
	s.configure = func(c *fleet.Config[string]) {
		if impatient(c); c.Replica == "owner" {
			backend.Store(&url.URL{Scheme: "http", Host: c.Addr})
			c.Addr = sidecar.URL
		}
	}
	_, entry := s.start()
	s.want(s.send("POST", entry.url(), ""), "200 owner")
	backend.Store(must(url.Parse(other.URL)))
	s.want(s.send("GET", entry.url(), ""), "503")
	s.want(s.send("POST", entry.url(), ""), "503", "not applied")
}
