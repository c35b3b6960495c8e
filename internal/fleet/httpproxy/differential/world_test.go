package differential_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/auth"
	"example.com/tenure/internal/wire/wiretest"
)

// A world plays one draw on one set of servers.
type world struct {
	draw
	t         *testing.T
	host      *wiretest.Host
	keys      credentials
	began     time.Time     // The client starts at this time.
	nextByte  chan struct{} // A client that pauses its upload sends one byte for each value.
	received  atomic.Int64  // The client has this many bytes of the response's body.
	left      atomic.Bool   // The client has finished, and closes its connection.
	continued atomic.Bool   // The client has received status 100.
	active    atomic.Int32  // The servers are handling this many requests.

	mu sync.Mutex
	result
}

type result struct {
	seen     map[string]string
	pause    time.Duration // The tenant was unavailable for this long.
	returned time.Duration // The last handler or middleware returned at this time.
}

func (w *world) note(field string, values ...any) {
	if field == "after" && w.left.Load() {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.seen[field] = strings.TrimSpace(w.seen[field] + " " + fmt.Sprintln(values...))
}

func (w *world) noteOnce(field, value string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !strings.Contains(w.seen[field], value) {
		w.seen[field] += value + "."
	}
}

// play sends the request to the host that start returns.
func play(t *testing.T, d draw, start func(*world) string) (got result) {
	if d.has("proto=2") && strings.HasPrefix(runtime.Version(), "go1.25") {
		wiretest.IsolateHTTP2(t)
	}
	defer time.AfterFunc(time.Minute, func() {
		debug.SetTraceback("all")
		panic(fmt.Sprintf("-draw '%v' has stopped virtual time, probably at a mutex", d))
	}).Stop()
	// A draw that deadlocks or races stops the test inside synctest.Test.
	finished := false
	defer func() {
		if !finished {
			t.Errorf("-draw '%v' has not finished", d)
		}
	}()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(3 * time.Minute) }) // The connections finish closing.
		w := &world{draw: d, t: t, host: wiretest.NewNet().Host("host"), began: time.Now().Add(4 * time.Second), nextByte: make(chan struct{})}
		w.seen = map[string]string{}
		if d.get("tls") != "" {
			w.keys = sharedKeys()
		}
		addr := start(w)
		time.Sleep(time.Until(w.began))
		w.request(addr + ":443")
		if w.get("wait") != "" {
			time.Sleep(time.Until(w.began.Add(12 * time.Second))) // Every pause has ended by then.
		}
		for synctest.Wait(); w.active.Load() > 0; time.Sleep(time.Second) {
			if time.Since(w.began) > 3*time.Minute {
				w.noteOnce("overlap", "a request never returns")
				break
			}
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		got = result{maps.Clone(w.seen), w.pause, w.returned}
	})
	finished = true
	return got
}

// routes returns the handler of a server. If reports is set, its middleware notes what it sees.
func (w *world) routes(reports bool, h http.Handler) http.Handler {
	mux, outer := http.NewServeMux(), beforeMiddleware(w.chain("out", reports, w.counted(h)))
	mux.Handle("/api/", w.counted(w.withReadDeadline(outer)))
	mux.HandleFunc("/next", func(rw http.ResponseWriter, r *http.Request) {
		if r.Context().Err() == nil {
			rw.WriteHeader(http.StatusNoContent)
		}
	})
	return mux
}

func (w *world) counted(h http.Handler) http.Handler {
	return http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		w.active.Add(1)
		defer w.active.Add(-1)
		defer w.noteReturn()
		h.ServeHTTP(rw, r)
	})
}

func (w *world) noteReturn() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.returned = time.Since(w.began)
}

// serve starts a server, with port 443 for the client and port 80 for replicas. Its timeouts are extended by pause.
func (w *world) serve(name string, wrap func(net.Listener) net.Listener, h http.Handler, pause time.Duration) *http.Server {
	s := &http.Server{Handler: h, ErrorLog: log.New(io.Discard, "", 0), Protocols: new(http.Protocols)}
	s.Protocols.SetHTTP1(true)
	s.Protocols.SetHTTP2(true)
	s.Protocols.SetUnencryptedHTTP2(true)
	if w.has("server=readtimeout") {
		s.ReadTimeout = 5*time.Second + pause
	}
	if w.has("server=writetimeout") {
		s.WriteTimeout = 5*time.Second + pause
	}
	public := wrap(must(w.host.Listen(name + ":443")))
	if w.has("tls=client") {
		public = tls.NewListener(public, &tls.Config{Certificates: []tls.Certificate{w.keys.cert}, NextProtos: []string{"h2", "http/1.1"}})
	}
	go s.Serve(public)
	go s.Serve(wrap(must(w.host.Listen(name + ":80"))))
	w.t.Cleanup(func() { s.Close() })
	return s
}

func unchanged(l net.Listener) net.Listener { return l }

// startPlain is the specification: a pause uses up no timeout of the server, and a request
// that is abandoned during the pause does not start.
func (w *world) startPlain(pause time.Duration) string {
	inner := w.chain("in", true, http.HandlerFunc(w.script))
	w.serve("plain", unchanged, w.routes(true, http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		time.Sleep(time.Until(w.began.Add(pause)))
		if !w.has("client=leaves") || pause < leaveAfter {
			inner.ServeHTTP(rw, r)
		}
	})), pause)
	return "plain"
}

// keyName is the name in the certificate of every server and replica.
const keyName = "lease"

type credentials struct {
	cert  tls.Certificate
	roots *x509.CertPool
}

func (c credentials) Certificate() (*tls.Certificate, error) { return &c.cert, nil }
func (c credentials) Roots() (*x509.CertPool, error)         { return c.roots, nil }

// sharedKeys must first be called in virtual time, at which the certificates have to be valid.
var sharedKeys = sync.OnceValue(func() credentials {
	ca := must(auth.NewAuthority("test"))
	issued, roots := must(ca.Issue(keyName)), x509.NewCertPool()
	roots.AppendCertsFromPEM(ca.Cert)
	return credentials{must(tls.X509KeyPair(issued.Cert, issued.Key)), roots}
})
