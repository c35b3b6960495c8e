package httpproxy_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

// A service runs replicas on loopback sockets. Its only tenant is "ann".
type service struct {
	testing.TB
	store     *holdertest.Store
	handshake bool // serve through Fleet.Listener
	configure func(*fleet.Config[string])
	routes    func(*replica) http.Handler
	serve     func(*http.Server, net.Listener) error
	client    *http.Client
}

type replica struct {
	*fleet.Fleet[string]
	name, addr string
	server     *http.Server
}

func ann(*http.Request) string { return "ann" }

// sayName responds with the name of the replica that has the tenant open.
func sayName(w http.ResponseWriter, _ *http.Request, name string) error {
	_, err := io.WriteString(w, name)
	return err
}

func newService(t testing.TB) *service {
	s := &service{
		TB: t, store: holdertest.NewStore(tenure.MonotonicClock()), serve: (*http.Server).Serve,
		configure: func(*fleet.Config[string]) {},
		routes:    func(r *replica) http.Handler { return r.Handle(ann, sayName) },
		client: &http.Client{
			Transport:     &http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 64},
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
	}
	t.Cleanup(s.client.CloseIdleConnections)
	return s
}

func must[V any](value V, err error) V {
	if err != nil {
		panic(err)
	}
	return value
}

func (s *service) join(name string) *replica { return s.joinAt(name, "127.0.0.1:0") }

func (s *service) joinAt(name, addr string) *replica {
	l := must(net.Listen("tcp", addr))
	r := &replica{name: name, addr: l.Addr().String()}
	cfg := fleet.Config[string]{
		Name: "svc", Cluster: s.store, Replica: name, Addr: r.addr, TTL: time.Minute, Patience: 20 * time.Second,
		Open: func(context.Context, string, *holder.Lease) (string, error) { return name, nil },
	}
	s.configure(&cfg)
	r.Fleet = must(fleet.Join(s.Context(), cfg))
	if s.handshake {
		before := s.memberKeys(name)
		l = r.Listener(l)
		s.await("the listener is announced", func() bool {
			now := s.memberKeys(name)
			return cfg.TLS != nil || cfg.Open == nil || len(now) == 1 && now[0].Record.Key != before[0].Record.Key
		})
	}
	r.server = &http.Server{Handler: s.routes(r), ErrorLog: log.New(io.Discard, "", 0), Protocols: new(http.Protocols)}
	r.server.HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: 64 << 10} // held uploads must not fill the connection's window
	r.server.Protocols.SetHTTP1(true)
	r.server.Protocols.SetHTTP2(true)
	r.server.Protocols.SetUnencryptedHTTP2(true)
	serving := make(chan struct{})
	r.server.BaseContext = func(net.Listener) context.Context { close(serving); return context.Background() }
	go s.serve(r.server, l)
	<-serving // until then, Close would leave the port in use
	s.Cleanup(func() {
		r.server.Close()
		r.Close()
	})
	return r
}

func (s *service) memberKeys(name string) []tenure.View {
	return must(s.store.List(s.Context(), tenure.Listing{Prefix: "svc/m/" + name + "/"})).Views
}

// own makes the only replica the owner of the tenant.
func (s *service) own(r *replica) *replica {
	if err := r.Do(s.Context(), "ann", func(context.Context, string) error { return nil }); err != nil {
		s.Fatal(err)
	}
	return r
}

func (s *service) start() (owner, entry *replica) {
	return s.own(s.join("owner")), s.join("entry")
}

func (s *service) await(what string, done func() bool) {
	s.Helper()
	for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			s.Fatal("timed out waiting until", what)
		}
	}
}

// send returns "STATUS BODY", or the error. header holds names and values.
func (s *service) send(method, url, body string, header ...string) string {
	r := must(http.NewRequestWithContext(s.Context(), method, url, strings.NewReader(body)))
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	response, err := s.client.Do(r)
	if err != nil {
		return "error: " + err.Error()
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return "error: " + err.Error()
	}
	return fmt.Sprintf("%d %s", response.StatusCode, text)
}

func (r *replica) url() string { return "http://" + r.addr + "/t/ann" }

// want checks that got starts with prefix and contains the other parts.
func (s *service) want(got, prefix string, parts ...string) {
	s.Helper()
	ok := strings.HasPrefix(got, prefix)
	for _, part := range parts {
		ok = ok && strings.Contains(got, part)
	}
	if !ok {
		s.Errorf("got %q, want %q with %q", got, prefix, parts)
	}
}

// opaque hides the type of a transport, as instrumentation does.
type opaque struct{ *http.Transport }
