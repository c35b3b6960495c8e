package link

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/auth"
	"example.com/tenure/internal/wire/wiretest"
)

// A mesh is the replicas a, b, c and d, which echo on ports 80 and 81 and require TLS.
type mesh struct {
	*wiretest.Net
	t       *testing.T
	members map[string]Member
	locals  map[string]*Local
	delays  sync.Map // of dials, by "NAME ADDR"
	leaving atomic.Pointer[string]
}

func inMesh(t *testing.T, test func(*testing.T, *mesh)) {
	synctest.Test(t, func(t *testing.T) {
		m := &mesh{Net: wiretest.NewNet(), t: t, members: make(map[string]Member), locals: make(map[string]*Local)}
		m.leaving.Store(new(string))
		t.Cleanup(func() { time.Sleep(time.Minute) }) // the handshakes and the relays end
		issued := must(must(auth.NewAuthority("test")).Issue("replica"))
		secure := &tls.Config{Certificates: []tls.Certificate{must(tls.X509KeyPair(issued.Cert, issued.Key))}, InsecureSkipVerify: true}
		for _, name := range []string{"a", "b", "c", "d"} {
			m.start(name, secure)
		}
		test(t, m)
	})
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (m *mesh) start(name string, secure *tls.Config) {
	advert := NewAdvert() + Handshake + TLS
	m.members[name] = Member{Replica: name, Addr: name + ":80", Advert: advert}
	m.locals[name] = &Local{
		Identity: advert.Identity(), TLS: secure, RequireTLS: true,
		Dial: func(ctx context.Context, _, addr string) (net.Conn, error) {
			if delay, ok := m.delays.Load(name + " " + addr); ok {
				time.Sleep(delay.(time.Duration))
			}
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			return m.Host(name).Dial(ctx, addr)
		},
		Routes: &Routes{Life: m.t.Context(), Members: func() []Member { return m.others(name) }, CloseIdle: func(Advert) {}},
	}
	for _, port := range []string{":80", ":81"} {
		go m.echo(m.locals[name].Listen(must(m.Host(name).Listen(name + port))))
	}
}

func (m *mesh) others(name string) (others []Member) {
	for _, member := range m.members {
		member.Leaving = member.Replica == *m.leaving.Load()
		others = append(others, member)
	}
	return slices.DeleteFunc(others, func(member Member) bool { return member.Replica == name })
}

func (m *mesh) echo(l net.Listener) {
	context.AfterFunc(m.t.Context(), func() { l.Close() })
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		context.AfterFunc(m.t.Context(), func() { conn.Close() })
		go io.Copy(conn, conn)
	}
}

// connect connects a to b within 15 s, and returns the relay's name.
func (m *mesh) connect(addr string) (net.Conn, string) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), 15*time.Second)
	defer cancel()
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		conn, err := m.locals["a"].Connect(ctx, addr, m.members["b"].Advert)
		if err == nil && echoes(conn) {
			return conn, conn.(*routedConn).via.Replica
		}
	}
	m.t.Fatal("no connection to", addr)
	return nil, ""
}

func echoes(conn net.Conn) bool {
	_, _ = io.WriteString(conn, "ping")
	got, _ := readWhileMatching(conn, "ping")
	return got == "ping"
}

func TestRelayIsReplaced(t *testing.T) {
	for _, leaves := range []bool{false, true} {
		inMesh(t, func(t *testing.T, m *mesh) {
			m.Cut("a", "b")
			conn, first := m.connect("b:81")
			if leaves {
				m.leaving.Store(&first)
			} else {
				m.Cut(first, "b")
			}
			time.Sleep(15 * time.Second)
			if _, second := m.connect("b:81"); second == first {
				t.Errorf("%s still relays", first)
			}
			if works := echoes(conn); works != leaves {
				t.Errorf("the relay only leaves: %t; its connection works: %t", leaves, works)
			}
		})
	}
}

func TestRelayOfAnOlderReleaseIsSkipped(t *testing.T) {
	inMesh(t, func(t *testing.T, m *mesh) {
		m.locals["c"].Routes = nil
		m.Cut("a", "b")
		if _, via := m.connect("b:80"); via != "d" {
			t.Errorf("the relay is %q", via)
		}
	})
}

func TestPausedReplicaKeepsItsConnections(t *testing.T) {
	for pause := 1500 * time.Millisecond; pause < 20*time.Second; pause += time.Second {
		inMesh(t, func(t *testing.T, m *mesh) {
			conn, _ := m.connect("b:80")
			for _, other := range m.others("b") {
				m.Cut(other.Replica, "b")
				time.AfterFunc(pause, func() { m.Heal(other.Replica, "b") })
			}
			during := echoes(conn)
			time.Sleep(time.Minute)
			if !during || !echoes(conn) {
				t.Errorf("a pause of %v closed the connection", pause)
			}
			conn.Close()
			time.Sleep(2 * reviewEvery)
			synctest.Wait()
			if paths := len(m.locals["a"].Routes.paths); paths != 0 {
				t.Errorf("%d paths remain", paths)
			}
		})
	}
}

func TestBusyReplicaKeepsItsConnections(t *testing.T) {
	for name, delays := range map[string]struct{ relayed, response time.Duration }{
		"relays are slow too": {2 * time.Second, time.Minute},
		"responses arrive":    {0, 5 * time.Second},
	} {
		inMesh(t, func(t *testing.T, m *mesh) {
			conn, _ := m.connect("b:80")
			m.delayDialsToB("a", HandshakeTimeout+time.Millisecond)
			m.delayDialsToB("c", delays.relayed)
			m.delayDialsToB("d", delays.relayed)
			for range 12 {
				_, _ = io.WriteString(conn, "ping")
				time.Sleep(delays.response)
				if _, err := readWhileMatching(conn, "ping"); err != nil || len(m.locals["a"].Routes.Detours()) > 0 {
					t.Fatalf("%s: the route has changed (%v)", name, err)
				}
			}
		})
	}
}

func (m *mesh) delayDialsToB(from string, delay time.Duration) { m.delays.Store(from+" b:80", delay) }

func TestRelayConnectsOnlyMembersToReplicas(t *testing.T) {
	inMesh(t, func(t *testing.T, m *mesh) {
		go m.echo(must(m.Host("b").Listen("b:22")))
		go m.echo(must(m.Host("other").Listen("other:80")))
		relay, target := m.members["c"], m.members["b"]
		for request, want := range map[string]bool{
			askToRelay(relay.Advert, "b:80", target.Advert):     true,
			askToRelay(NewAdvert(), "b:80", target.Advert):      false,
			askToRelay(relay.Advert, "b:80", NewAdvert()):       false,
			askToRelay(relay.Advert, "b:22", target.Advert):     false,
			askToRelay(relay.Advert, "other:80", target.Advert): false,
		} {
			conn := must(m.locals["a"].connect(t.Context(), direct, relay.Addr, relay.Advert, request))
			if got := echoes(conn); got != want {
				t.Errorf("%.82s: relayed is %t", request, got)
			}
		}
	})
}
