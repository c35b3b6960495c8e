package node_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/holder"
	"example.com/tenure/node"
)

// holdLease acquires a lease through a new client. The test fails if its gate ever closes.
func (s *site) holdLease(network client.Network, addr string, ttl time.Duration) *client.Client {
	c, err := client.Dial(client.Config{Addrs: []string{addr}, Network: network})
	s.must(err)
	h, err := holder.New(holder.Config{Store: c, Replica: "r1", TTL: ttl, Clock: tenure.MonotonicClock()})
	s.must(err)
	lease, err := h.Acquire(within(s.T, time.Minute), "held")
	s.must(err)
	began, gate := time.Now(), lease.Context()
	stop := context.AfterFunc(gate, func() { s.Errorf("the gate closed after %v: %v", time.Since(began), context.Cause(gate)) })
	s.Cleanup(func() {
		stop()
		_ = h.Close(within(s.T, time.Minute))
		_ = c.Close()
	})
	return c
}

func (s *site) startSingle() {
	s.change = func(_ string, cfg *node.Config) { cfg.Storage = node.MemoryStorage() }
	s.bootstrap("n1")
}

// An idle leader delays large batches of renewals, which their holders must not take for a crowded instant.
func TestHoldersShareOneInstantPerPeriod(t *testing.T) {
	for _, leases := range []int{1, 20} {
		onSite(t, fmt.Sprint(leases), func(s *site) {
			s.startSingle()
			leader := s.nodes["n1"]
			for i := range 10 {
				h, err := holder.New(holder.Config{Store: leader, Replica: fmt.Sprint("r", i), Clock: tenure.MonotonicClock()})
				s.must(err)
				defer h.Close(s.Context())
				for key := range leases {
					_, err := h.Acquire(s.Context(), fmt.Sprint(i, "/", key))
					s.must(err)
				}
				time.Sleep(300 * time.Millisecond)
			}
			time.Sleep(30 * time.Second)
			instants := 0
			for range 300 {
				before := leader.Status().CommitIndex
				time.Sleep(100 * time.Millisecond)
				if leader.Status().CommitIndex > before {
					instants++
				}
			}
			if instants < 9 || instants > 10 {
				s.Errorf("the leader committed at %d instants in 9.6 periods", instants)
			}
		})
	}
}

// closable refuses new connections on request, as a node at its limit does. The
// name "alias" leads to n1.
type closable struct {
	client.Network
	closed atomic.Bool
}

func (c *closable) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if c.closed.Load() {
		return nil, fmt.Errorf("dial %s: busy", addr)
	}
	return c.Network.Dial(ctx, "n1:1")
}

func TestBusyNodeKeepsItsHolders(t *testing.T) {
	const ttl = 20 * time.Second
	freeze := func(s *site, d time.Duration) {
		s.hosts["n1"].Freeze()
		time.Sleep(d)
		s.hosts["n1"].Thaw()
	}
	for name, load := range map[string]func(*site, *closable){
		"slow, and silent once": func(s *site, _ *closable) {
			defer s.net.Slow("n1", "app", 2200*time.Millisecond, 0)()
			time.Sleep(ttl)
			freeze(s, 4*time.Second)
			time.Sleep(3 * ttl)
		},
		"suddenly slow": func(s *site, _ *closable) {
			defer s.net.Slow("n1", "app", 4*time.Second, 0)()
			time.Sleep(5 * ttl)
		},
		"slow, and the connection breaks": func(s *site, _ *closable) {
			defer s.net.Slow("n1", "app", 2200*time.Millisecond, 0)()
			time.Sleep(ttl)
			s.net.Reset("n1", "app")
			time.Sleep(3 * ttl)
		},
		"runs in bursts": func(s *site, _ *closable) {
			for range 30 {
				freeze(s, 3500*time.Millisecond)
				time.Sleep(20 * time.Millisecond)
			}
		},
		"silent, and admits no new connection": func(s *site, network *closable) {
			network.closed.Store(true)
			for range 5 {
				freeze(s, 4500*time.Millisecond)
				time.Sleep(ttl + time.Second)
			}
		},
	} {
		for _, addr := range []string{"n1:1", "alias:1"} {
			onSite(t, name+" at "+addr, func(s *site) {
				s.startSingle()
				network := &closable{Network: s.net.Host("app")}
				s.holdLease(network, addr, ttl)
				load(s, network)
			})
		}
	}
}

// Another client's waiters have used up the shared request memory, so the node refuses
// most of the holder's own calls, which it retries over the connection of its renewals.
func TestRefusedCallsDoNotDelayRenewals(t *testing.T) {
	const ttl = time.Second
	wait := func(ctx context.Context, c *client.Client, id string, count int) {
		ask := tenure.AcquireRequest{Owner: "waiter"}
		for i := range count {
			ask.Asks = append(ask.Asks, tenure.Ask{Key: "taken", RequestID: fmt.Sprint(id, "-", i), TTL: ttl, Wait: time.Minute})
		}
		c.Acquire(ctx, ask)
	}
	for name, call := range map[string]func(ctx context.Context, c *client.Client, id string){
		"waiters": func(ctx context.Context, c *client.Client, id string) { wait(ctx, c, id, 1) },
		"reads": func(ctx context.Context, c *client.Client, _ string) {
			for ctx.Err() == nil {
				_, _ = c.Get(ctx, "taken")
				time.Sleep(50 * time.Millisecond)
			}
		},
	} {
		onSite(t, name, func(s *site) {
			s.startSingle()
			_, err := acquire(s.Context(), s.nodes["n1"], "taken", "o", "1", time.Minute, 0)
			s.must(err)
			own := s.holdLease(s.net.Host("app"), "n1:1", ttl)
			other, err := client.Dial(client.Config{Addrs: []string{"n1:1"}, Network: s.net.Host("other")})
			s.must(err)
			defer other.Close()
			var calls sync.WaitGroup
			defer calls.Wait()
			ctx, cancel := context.WithCancel(s.Context())
			defer cancel()
			started := 0
			for _, batches := range []struct{ count, size int }{{54, 1000}, {21, 50}, {50, 1}} {
				for range batches.count {
					started += batches.size
					id := fmt.Sprint(started)
					calls.Go(func() { wait(ctx, other, id, batches.size) })
				}
				time.Sleep(100 * time.Millisecond)
			}
			if waiting := s.nodes["n1"].Status().Waiting; waiting >= started-1 {
				s.Fatalf("all %d waiters found memory", waiting)
			}
			for i := range 300 {
				calls.Go(func() { call(ctx, own, fmt.Sprint("own", i)) })
			}
			time.Sleep(3 * ttl)
		})
	}
}
