package port

import (
	"context"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/internal/wire"
	"example.com/tenure/internal/wire/wiretest"
)

// A fullPort is one on whose connections clients sit that have asked for something once, and
// want nothing now.
type fullPort struct {
	t       *testing.T
	network *wiretest.Host
}

func newFullPort(t *testing.T) *fullPort {
	const places = 8
	f := &fullPort{t, wiretest.NewNet().Host("n1")}
	var p *Port
	opened := make(chan struct{})
	p = open(t, Config{Network: f.network, Listen: "n1:7400", Self: self("n1"), MaxClients: places, Serve: func(conn net.Conn, _ wire.Hello) {
		<-opened
		_ = wire.Serve(context.Background(), conn, wire.Config{Busy: func(busy bool) { p.Use(conn, busy) }}, handlerFunc(func(r *wire.Request) {
			if string(r.Payload) == "renew" {
				p.Keep(conn, time.Hour)
			}
			if string(r.Payload) != "wait" {
				r.Reply(nil)
			}
		}))
	}})
	close(opened)
	for range places {
		f.ask(f.dial(), "hello")
	}
	time.Sleep(time.Minute)
	return f
}

func (f *fullPort) dial() *wire.Conn {
	f.t.Helper()
	nc, _, err := greeted(f.network, "n1:7400", wire.Hello{Purpose: wire.PurposeAPI})
	if err != nil {
		f.t.Fatalf("a client is kept out by others who want nothing: %v", err)
	}
	c := wire.NewConn(nc, wire.Config{})
	f.t.Cleanup(func() { _ = c.Close() })
	return c
}

func (f *fullPort) ask(c *wire.Conn, text string) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if _, err := c.Call(ctx, 1, 0, []byte(text)); err != nil {
		f.t.Fatal(err)
	}
}

// Goal: clients that come at once, as after a partition, find places with those who have just
// come and not asked yet.
func TestBurstOfClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFullPort(t)
		for range 6 {
			f.dial()
		}
	})
}

// Goal: one connection that says nothing makes no holder lose his, while others are idle.
func TestSilentClientBesideHolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFullPort(t)
		f.dial()
		var holders []*wire.Conn
		for range 5 {
			c := f.dial()
			f.ask(c, "renew")
			holders = append(holders, c)
			time.Sleep(askTime / 10)
		}
		for i, c := range holders {
			if c.Err() != nil {
				t.Errorf("holder %d has lost its connection: %v", i+1, c.Err())
			}
		}
	})
}

// A holder is idle between two renewals, and keeps its slot until its lease has expired.
func TestIdleHolderKeepsItsSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFullPort(t)
		holder := f.dial()
		f.ask(holder, "renew")
		crowd := func() {
			for range 20 {
				c := f.dial()
				go c.Call(context.Background(), 1, 0, []byte("wait"))
				time.Sleep(askTime)
			}
		}
		crowd()
		if holder.Err() != nil {
			t.Fatalf("waiters evicted a holder: %v", holder.Err())
		}
		time.Sleep(time.Hour)
		crowd()
		if holder.Err() == nil {
			t.Error("an idle client keeps its slot after its lease has expired")
		}
	})
}

// endless accepts connections immediately, as a listener with a full backlog does.
type endless struct {
	wire.Network
	net.Listener
	left       int
	open, peak atomic.Int32
	drained    chan struct{}
}

func (e *endless) Listen(addr string) (_ net.Listener, err error) {
	e.Listener, err = e.Network.Listen(addr)
	return e, err
}

func (e *endless) Accept() (net.Conn, error) {
	if e.left--; e.left == 0 {
		close(e.drained)
	}
	if e.left <= 0 {
		return e.Listener.Accept()
	}
	e.peak.Store(max(e.peak.Load(), e.open.Add(1)))
	c, _ := net.Pipe()
	return countedConn{c, sync.OnceFunc(func() { e.open.Add(-1) })}, nil
}

type countedConn struct {
	net.Conn
	closed func()
}

func (c countedConn) Close() error { c.closed(); return c.Conn.Close() }

func TestAcceptDoesNotOutrunGreetings(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	const greetings = 16
	network := &endless{Network: wiretest.NewNet().Host("n1"), left: 2000, drained: make(chan struct{})}
	open(t, Config{Network: network, Listen: "n1:7400", Self: self("n1"), MaxGreetings: greetings})
	<-network.drained
	if peak := network.peak.Load(); peak > 2*greetings {
		t.Errorf("%d connections were open, with a limit of %d greetings", peak, greetings)
	}
}
