package httpproxy_test

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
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
			s.replaceOwner(owner, func(w http.ResponseWriter) { w.WriteHeader(status) })
			var requests sync.WaitGroup
			for range 4 {
				requests.Go(func() { s.want(s.send("POST", entry.url(), "data"), "503") })
			}
			requests.Wait()
			s.want(s.send("POST", entry.url(), "data"), "503", "not applied")
		})
	}
}

// replaceOwner closes the owner's server, and serves its address with a handler that
// must receive only checks.
func (s *service) replaceOwner(owner *replica, check func(http.ResponseWriter)) {
	owner.server.Close()
	other := &http.Server{Protocols: owner.server.Protocols, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != "OPTIONS" {
			s.Errorf("another server received %s", r.Method)
		}
		check(w)
	})}
	go other.Serve(must(net.Listen("tcp", owner.addr)))
	s.Cleanup(func() { other.Close() })
}

// A check gets no response if a concurrent attempt closes the connection under it.
func TestExposedServerStaysExposedWithoutResponse(t *testing.T) {
	eachTransport(t, func(s *service) {
		owner, entry := s.own(s.joinAt("owner", freeport.For(s))), s.join("entry")
		var silent atomic.Bool
		s.replaceOwner(owner, func(w http.ResponseWriter) {
			if silent.Load() {
				panic(http.ErrAbortHandler)
			}
			w.WriteHeader(http.StatusNotFound)
		})
		s.want(s.send("POST", entry.url(), "data"), "503", "not applied")
		silent.Store(true)
		s.want(s.send("POST", entry.url(), "data"), "503", "not applied")
	})
}

// lateUser reports every connection as reused. A request sees that when it overtakes
// the one that opened an HTTP/2 connection.
type lateUser struct{ http.Transport }

func (t *lateUser) RoundTrip(r *http.Request) (*http.Response, error) {
	if trace := httptrace.ContextClientTrace(r.Context()); trace != nil {
		gotConn := trace.GotConn
		trace.GotConn = func(info httptrace.GotConnInfo) { info.Reused = true; gotConn(info) }
	}
	return t.Transport.RoundTrip(r)
}

func TestNewConnectionIsCheckedByItsSecondUser(t *testing.T) {
	s := newService(t)
	s.configure = func(c *fleet.Config[string]) { impatient(c); c.Transport = new(lateUser) }
	owner, entry := s.own(s.joinAt("owner", freeport.For(t))), s.join("entry")
	s.want(s.send("POST", entry.url(), ""), "200 owner")
	s.replaceOwner(owner, func(w http.ResponseWriter) { w.WriteHeader(http.StatusNotFound) })
	for range 2 { // the first may use the closed connection
		s.want(s.send("POST", entry.url(), "data"), "503")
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
		impatient(c)
		if c.Replica == "owner" {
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
