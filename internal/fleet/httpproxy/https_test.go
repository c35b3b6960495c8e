package httpproxy_test

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"strings"
	"testing"

	"example.com/tenure/auth"
	"example.com/tenure/fleet"
)

// serveHTTPS gives each replica an https address and a certificate for host.
func (s *service) serveHTTPS(ca authority, host string, mutual *auth.TLS) {
	s.configure = func(c *fleet.Config[string]) {
		c.Addr, c.TLS, c.Tenants = "https://"+c.Addr, mutual, fleet.OnDemand(fleet.Demand{})
		c.Transport = &http.Transport{TLSClientConfig: &tls.Config{RootCAs: ca.roots, NextProtos: []string{"h2", "http/1.1"}}}
	}
	s.serve = func(server *http.Server, l net.Listener) error {
		server.TLSConfig = &tls.Config{Certificates: []tls.Certificate{ca.certificate(host)}}
		return server.ServeTLS(l, "", "")
	}
	s.client.Transport = &http.Transport{TLSClientConfig: &tls.Config{RootCAs: ca.roots}}
}

// A peer forwards without the handshake until it has seen the owner announce it.
func TestHTTPSWithoutTheHandshake(t *testing.T) {
	s := newService(t)
	s.serveHTTPS(newAuthority(t), "127.0.0.1", nil)
	_, entry := s.start()
	s.want(s.send("POST", "https://"+entry.addr, ""), "200 owner")
}

// withCalls makes each replica serve a typed call that returns its name.
func (s *service) withCalls() map[string]func(context.Context, string, int) (string, error) {
	names := map[string]func(context.Context, string, int) (string, error){}
	s.handshake = true
	s.routes = func(r *replica) http.Handler {
		names[r.name] = fleet.Register(r.Fleet, "name", func(_ context.Context, name string, _ int) (string, error) { return name, nil })
		handler := r.Calls(http.NotFoundHandler())
		s.await("calls are announced", func() bool {
			keys := s.memberKeys(r.name)
			return len(keys) == 1 && strings.Contains(keys[0].Record.Key, "calls=1")
		})
		return handler
	}
	return names
}

func TestCallsOverHTTPS(t *testing.T) {
	ca := newAuthority(t)
	for name, mutual := range map[string]*auth.TLS{"server TLS": nil, "mutual TLS": ca.issue("lease")} {
		t.Run(name, func(t *testing.T) {
			s := newService(t)
			s.serveHTTPS(ca, "127.0.0.1", mutual)
			names := s.withCalls()
			_, entry := s.start()
			if got, err := names["entry"](t.Context(), "ann", 0); got != "owner" || err != nil {
				t.Errorf("got %q and %v, want the owner's name", got, err)
			}
			if err := entry.Create(t.Context(), "ann"); err != nil {
				t.Errorf("Create: %v", err)
			}
		})
	}
}

func TestCallChecksTheServersCertificate(t *testing.T) {
	s := newService(t)
	s.serveHTTPS(newAuthority(t), "other.example", nil)
	configure := s.configure
	s.configure = func(c *fleet.Config[string]) { configure(c); impatient(c) }
	names := s.withCalls()
	_, entry := s.start()
	_, err := names["entry"](t.Context(), "ann", 0)
	if failure := new(fleet.CallError); !errors.As(err, &failure) || failure.Outcome != fleet.NotExecuted {
		t.Fatalf("got %v, want a call that was not executed", err)
	}
	s.want(err.Error(), "", "certificate")
	var metrics strings.Builder
	err = entry.WriteMetrics(&metrics)
	_, count, found := strings.Cut(metrics.String(), `forward_failures_total{fleet="svc",reason="unreachable"} `)
	if err != nil || !found || strings.HasPrefix(count, "0") {
		t.Errorf("the failure is not counted as unreachable (error %v)", err)
	}
}
