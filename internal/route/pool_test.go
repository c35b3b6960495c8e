package route

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/wire"
	"example.com/tenure/internal/wire/wiretest"
)

// A blackHole answers no dial.
type blackHole struct{ dials atomic.Int32 }

func (*blackHole) Listen(string) (net.Listener, error) { return nil, net.ErrClosed }

func (h *blackHole) Dial(ctx context.Context, _ string) (net.Conn, error) {
	h.dials.Add(1)
	<-ctx.Done()
	return nil, ctx.Err()
}

func noHello() wire.Hello { return wire.Hello{} }

// Those who wait while a dial fails share its failure, instead of dialling the
// dead address one after the other.
func TestWaitersShareAFailedDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hole := &blackHole{}
		p := NewPool(hole, noHello)
		defer p.Close()
		start := time.Now()
		var wg sync.WaitGroup
		for range 10 {
			wg.Go(func() {
				if _, _, err := p.Get(context.Background(), "a:1"); err == nil {
					t.Error("a black hole answered")
				}
			})
		}
		wg.Wait()
		if took := time.Since(start); took != dialTimeout || hole.dials.Load() != 1 {
			t.Errorf("%d dials took %v, want one of %v", hole.dials.Load(), took, dialTimeout)
		}
		if len(p.byAddr)+len(p.dials) != 0 {
			t.Errorf("%d Pool are kept of an address at which nobody answers", len(p.byAddr))
		}
	})
}

// Closing ends dials at once, whatever their callers' contexts say.
func TestCloseEndsDials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPool(&blackHole{}, noHello)
		start := time.Now()
		var wg sync.WaitGroup
		for range 10 {
			wg.Go(func() { _, _, _ = p.Get(context.Background(), "a:1") })
		}
		synctest.Wait()
		p.Close()
		wg.Wait()
		if took := time.Since(start); took != 0 {
			t.Errorf("closing took %v", took)
		}
		if _, _, err := p.Get(context.Background(), "a:1"); !errors.Is(err, wire.ErrClosed) {
			t.Errorf("after close: %v", err)
		}
	})
}

// Calls that are each shorter than it takes to connect, such as renewals of a short TTL,
// wait for the same dial, and so get a connection in the end.
func TestDialOutlivesItsCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hole := &blackHole{}
		p := NewPool(hole, noHello)
		for range 3 {
			ctx, cancel := context.WithTimeout(t.Context(), dialTimeout/4)
			defer cancel()
			if _, _, err := p.Get(ctx, "a:1"); !errors.Is(err, ctx.Err()) {
				t.Errorf("got %v, want the call's end", err)
			}
		}
		p.Close()
		if hole.dials.Load() != 1 {
			t.Errorf("%d dials for 3 short calls, want 1", hole.dials.Load())
		}
	})
}

// A client that went over to the cluster that was restored from its own leaves no call
// at the old one, whose nodes may still run.
func TestClientLeavesTheOldCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := wiretest.NewNet()
		p := NewClientPool(network.Host("c"), []string{"old", "new"}, tenure.MonotonicClock())
		defer p.Close()
		meet := func(node wire.Hello) *wire.Conn {
			node.Incarnation, node.FormatVersion = "i", uint64(fsm.NewestVersion())
			l, err := network.Host(node.NodeID).Listen(node.NodeID)
			if err != nil {
				t.Fatal(err)
			}
			go func() {
				if nc, err := l.Accept(); err == nil {
					_, _ = wire.ReadHello(nc)
					_ = wire.Answer(nc, node, nil)
				}
			}()
			conn, _, err := p.Get(t.Context(), node.NodeID)
			if err != nil {
				t.Fatal(err)
			}
			return conn
		}
		old := meet(wire.Hello{NodeID: "old", ClusterID: "first"})
		anew := meet(wire.Hello{NodeID: "new", ClusterID: "second", Predecessors: []string{"first"}})
		synctest.Wait()
		if old.Err() == nil || anew.Err() != nil {
			t.Errorf("the connection to the old cluster: %v, to the new one: %v", old.Err(), anew.Err())
		}
	})
}

// To meet a node can have the pool look at all its connections again, which takes its lock.
func TestMeetWithoutTheLock(t *testing.T) {
	p := NewPool(&blackHole{}, noHello)
	defer p.Close()
	near, _ := wiretest.Pipe()
	c := &peerConn{conn: wire.NewConn(near, connConfig)}
	p.byAddr["a:1"] = c
	p.meet = func(string, wire.Hello) *wire.Refused {
		if !p.mu.TryLock() {
			t.Fatal("the lock is held")
		}
		p.mu.Unlock()
		return nil
	}
	if conn, _, err := p.Get(t.Context(), "a:1"); conn != c.conn || err != nil {
		t.Errorf("got %p, %v, want the connection %p", conn, err, c.conn)
	}
}
