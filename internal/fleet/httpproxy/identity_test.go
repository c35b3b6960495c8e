package httpproxy_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/auth"
	"example.com/tenure/fleet"
	"example.com/tenure/internal/freeport"
)

func impatient(c *fleet.Config[string]) {
	if c.Replica == "entry" {
		c.Patience = 100 * time.Millisecond
	}
}

// Another process takes the address of an owner whose leases are still valid.
func TestAddressReused(t *testing.T) {
	for _, stranger := range []string{"fleet of the same name", "web server"} {
		for _, mode := range []string{"default", "listener", "opaque transport"} {
			t.Run(stranger+"/"+mode, func(t *testing.T) {
				var executed atomic.Int64
				routes := func(r *replica) http.Handler {
					mux := http.NewServeMux()
					mux.Handle("DELETE /t/ann", r.Handle(ann, func(http.ResponseWriter, *http.Request, string) error {
						executed.Add(1)
						return nil
					}))
					return mux
				}
				s := newService(t)
				s.handshake, s.routes = mode == "listener", routes
				s.configure = func(c *fleet.Config[string]) {
					impatient(c)
					if mode == "opaque transport" {
						c.Transport = opaque{&http.Transport{}}
					}
				}
				owner, entry := s.own(s.joinAt("owner", freeport.For(t))), s.join("entry")
				s.want(s.send("DELETE", owner.url(), ""), "200")
				executed.Store(0)
				owner.server.Close()
				if stranger == "web server" {
					other := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
						if r.Method != "OPTIONS" || r.Header.Get("Authorization") != "" {
							executed.Add(1)
						}
					})}
					go other.Serve(must(net.Listen("tcp", owner.addr)))
					defer other.Close()
				} else {
					other := newService(t)
					other.handshake, other.routes = s.handshake, routes
					other.own(other.joinAt("owner", owner.addr))
				}
				s.want(s.send("DELETE", entry.url(), "", "Authorization", "secret"), "503", "not applied")
				if n := executed.Load(); n > 0 {
					t.Errorf("the stranger ran %d requests", n)
				}
				var metrics strings.Builder
				if err := entry.WriteMetrics(&metrics); err != nil || strings.Contains(metrics.String(), `reason="identity"} 0`) {
					t.Errorf("the failure is not counted (error %v):\n%s", err, &metrics)
				}
			})
		}
	}
}

// The identity check does not reject an owner whose router accepts any request.
func TestCatchAllRoute(t *testing.T) {
	s := newService(t)
	s.routes = func(r *replica) http.Handler {
		mux := http.NewServeMux()
		mux.Handle("POST /t/ann", r.Handle(ann, sayName))
		mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { w.Write(make([]byte, 200_000)) })
		return mux
	}
	_, entry := s.start()
	s.want(s.send("POST", entry.url(), ""), "200 owner")
}

func TestClientCannotForgeItsOrigin(t *testing.T) {
	s := newService(t)
	s.routes = func(r *replica) http.Handler {
		return r.Wrap(scenario{serve: func(w http.ResponseWriter, r *http.Request) error {
			_, err := io.WriteString(w, r.RemoteAddr)
			return err
		}}.handler(r))
	}
	owner, entry := s.start()
	for _, at := range []*replica{owner, entry} {
		forged := []string{"Tenure-Fleet-Envelope", "&t=ann&r=192.0.2.1:1"}
		s.want(s.send("POST", at.url(), "", forged...), "200 127.0.0.1:")
		s.want(s.send("POST", at.url(), "", append(forged, "Tenure-Fleet-Passed-By", "x")...), "421")
	}
}

type authority struct {
	auth.Issued
	roots *x509.CertPool
}

func newAuthority(t testing.TB) authority {
	a := authority{must(auth.NewAuthority(t.Name())), x509.NewCertPool()}
	a.roots.AppendCertsFromPEM(a.Cert)
	return a
}

func (a authority) certificate(name string) tls.Certificate {
	issued := must(a.Issue(name))
	return must(tls.X509KeyPair(issued.Cert, issued.Key))
}

func (a authority) issue(name string) *auth.TLS {
	return &auth.TLS{Credentials: credentials{a.certificate(name), a.roots}}
}

type credentials struct {
	cert  tls.Certificate
	roots *x509.CertPool
}

func (c credentials) Certificate() (*tls.Certificate, error) { return &c.cert, nil }
func (c credentials) Roots() (*x509.CertPool, error)         { return c.roots, nil }

// A tap notes whether the word "secret" is written to a connection.
type tap struct {
	net.Conn
	seen *atomic.Bool
}

func (c tap) Write(p []byte) (int, error) {
	if strings.Contains(string(p), "secret") {
		c.seen.Store(true)
	}
	return c.Conn.Write(p)
}

func TestMutualTLS(t *testing.T) {
	ca := newAuthority(t)
	strict, migrating, reader := ca.issue("lease"), ca.issue("lease"), ca.issue("read")
	migrating.Migrate = true
	reader.Allow = map[string]auth.Role{"read": auth.Lease, "lease": auth.Lease}
	limited := ca.issue("ours")
	limited.AllowPrefixes = map[string][]auth.Rule{"ours": {{Role: auth.Lease, Prefix: "svc/"}}, "read": {{Role: auth.Lease, Prefix: "svc2/"}}}
	reader.Allow["ours"] = auth.Lease
	foreign := &auth.TLS{Credentials: credentials{newAuthority(t).certificate("lease"), ca.roots}}
	for name, c := range map[string]struct {
		entry, owner *auth.TLS
		want         string
		plain        bool
	}{
		"client certificates":     {strict, strict, "200 owner", false},
		"role for this fleet":     {limited, limited, "200 owner", false},
		"role for another fleet":  {reader, limited, "503", false},
		"node certificate":        {strict, ca.issue(auth.DefaultNodeName), "200 owner", false},
		"sender of another CA":    {foreign, strict, "503", false},
		"owner of another CA":     {strict, foreign, "503", false},
		"sender without the role": {reader, strict, "503", false},
		"owner without the role":  {strict, reader, "503", false},
		"sender without TLS":      {nil, strict, "503", false},
		"owner without TLS":       {strict, nil, "503", false},
		"first restart, sender":   {migrating, nil, "200 owner", true},
		"first restart, owner":    {nil, migrating, "200 owner", true},
		"second restart, sender":  {strict, migrating, "200 owner", false},
		"second restart, owner":   {migrating, strict, "200 owner", false},
	} {
		t.Run(name, func(t *testing.T) {
			var plain atomic.Bool
			s := newService(t)
			s.handshake = true
			s.configure = func(cfg *fleet.Config[string]) {
				impatient(cfg)
				cfg.TLS = map[string]*auth.TLS{"entry": c.entry, "owner": c.owner}[cfg.Replica]
				cfg.Transport = &http.Transport{DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
					conn, err := new(net.Dialer).DialContext(ctx, network, addr)
					return tap{conn, &plain}, err
				}}
			}
			owner, entry := s.start()
			s.want(s.send("POST", entry.url(), "secret"), c.want)
			if plain.Load() != c.plain {
				t.Errorf("sent in plain text: %t, want %t", plain.Load(), c.plain)
			}
			s.want(s.send("POST", owner.url(), ""), "200 owner")
			if c.owner == strict {
				s.want(s.send("POST", owner.url(), "", "Tenure-Fleet-Passed-By", "x"), "403")
			}
		})
	}
}

func TestJoinRejectsUnusableTLS(t *testing.T) {
	s, ca := newService(t), newAuthority(t)
	for cause, cfg := range map[string]fleet.Config[string]{
		"TLS.Allow":   {TLS: ca.issue("read")},
		"invalid TLS": {TLS: &auth.TLS{}},
		"DialContext": {TLS: ca.issue("lease"), Transport: opaque{&http.Transport{}}},
	} {
		cfg.Name, cfg.Cluster = "svc", s.store
		_, err := fleet.Join(t.Context(), cfg)
		s.want(fmt.Sprint(err), "", cause)
	}
}

// Middleware behind Wrap sees a client's TLS state, and its certificate if the
// sender has authenticated itself.
func TestClientTLSState(t *testing.T) {
	ca := newAuthority(t)
	for want, settings := range map[string]*auth.TLS{"200 svc.example [carol]": ca.issue("lease"), "200 svc.example []": nil} {
		s := newService(t)
		s.handshake = true
		s.configure = func(c *fleet.Config[string]) {
			c.Addr, c.TLS = "https://"+c.Addr, settings
			c.Transport = &http.Transport{ForceAttemptHTTP2: true, TLSClientConfig: &tls.Config{RootCAs: ca.roots, ServerName: "svc.example"}}
		}
		s.serve = func(server *http.Server, l net.Listener) error {
			server.TLSConfig = &tls.Config{Certificates: []tls.Certificate{ca.certificate("svc.example")}, ClientCAs: ca.roots, ClientAuth: tls.VerifyClientCertIfGiven}
			return server.ServeTLS(l, "", "")
		}
		s.routes = func(r *replica) http.Handler {
			return r.Wrap(scenario{
				middleware: before(func(_ http.ResponseWriter, r *http.Request) {
					var names []string
					for _, chain := range r.TLS.VerifiedChains {
						names = chain[0].DNSNames
					}
					r.Header.Set("User", fmt.Sprint(names))
				}),
				serve: func(w http.ResponseWriter, r *http.Request) error {
					_, err := fmt.Fprintln(w, r.TLS.ServerName, r.Header.Get("User"), digest(r.Body))
					return err
				},
			}.handler(r))
		}
		s.client.Transport = &http.Transport{TLSClientConfig: &tls.Config{RootCAs: ca.roots, ServerName: "svc.example", Certificates: []tls.Certificate{ca.certificate("carol")}}}
		_, entry := s.start()
		s.want(s.send("POST", "https://"+entry.addr, strings.Repeat("x", 2e6)), want, "2000000 bytes")
	}
}
