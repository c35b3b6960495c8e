package httpapi

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
)

// balanced returns a client that reaches only a TCP load balancer, which calls next for each connection.
func (n *network) balanced(t *testing.T, next func() string) *Client {
	c := n.client(t, "balancer:1")
	c.http.Transport.(*http.Transport).DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		if addr == "balancer:1" {
			return n.dial(ctx, network, next())
		}
		select {
		case <-time.After(dialTimeout):
		case <-t.Context().Done():
		}
		return nil, errors.New("i/o timeout")
	}
	return c
}

// withSpare returns a network with a voter, and a spare that keeps its connections open, as in 0.11.0.
func withSpare(t *testing.T) *network {
	n := new(network)
	n.serve(t, "n1:1", NewHandler(Config{Backend: newFake()}))
	n.serve(t, "spare:1", http.HandlerFunc(respondAsSpare))
	return n
}

func respondAsSpare(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/readyz" {
		return
	}
	w.Header().Set(VotersHeader, "n1:1 n2:1 n3:1")
	refuse(w, &tenure.UnavailableError{Reason: "this replica is a spare"})
}

func TestClientPassesSpares(t *testing.T) {
	for name, operation := range map[string]func(context.Context, *Client) error{
		"read":     func(ctx context.Context, c *Client) error { _, err := c.Get(ctx, "k"); return err },
		"change":   func(ctx context.Context, c *Client) error { return c.Transfer(ctx, "n2") },
		"download": func(ctx context.Context, c *Client) error { return c.Backup(ctx, io.Discard) },
	} {
		synctest.Test(t, func(t *testing.T) {
			n := withSpare(t)
			var dials atomic.Int64
			mixed := n.balanced(t, func() string {
				if dials.Add(1)%50 == 0 {
					return "n1:1"
				}
				return "spare:1"
			})
			if err := operation(deadline(t, 5*time.Second), mixed); err != nil {
				t.Errorf("%s behind a load balancer: %v", name, err)
			}
			if err := operation(deadline(t, time.Millisecond), n.client(t, "spare:1")); err != nil {
				t.Errorf("%s with a reachable voter: %v", name, err)
			}
			for _, ctx := range []context.Context{deadline(t, time.Second), t.Context()} {
				err := operation(ctx, n.balanced(t, func() string { return "spare:1" }))
				var unavailable *tenure.UnavailableError
				if !errors.As(err, &unavailable) || unavailable.MaybeApplied || !strings.Contains(err.Error(), "balancer:1 reaches only a spare") {
					t.Errorf("%s without a voter: %v", name, err)
				}
			}
		})
	}
}

func (f *fake) setReady(ready bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.notReady = nil
	if !ready {
		f.notReady = &tenure.UnavailableError{Reason: "no leader is known"}
	}
}

func TestWatchEndsOnlyWithoutTheCluster(t *testing.T) {
	const end = ": the watch ends: the node has lost the cluster: no leader is known\n\n"
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		p, _ := watchPage(t.Context(), f, "/v1/watch?key=quiet", "")
		for range 10 { // These elections fall at different times between two comments.
			f.setReady(false)
			time.Sleep(4 * time.Second)
			f.setReady(true)
			time.Sleep(2100 * time.Millisecond)
		}
		p.want(t, "id: c0ffee-0\n\n"+strings.Repeat(": alive\n\n", 4))

		// The last ID covers the changes of other keys, which a node may no longer have.
		grantOf(f, "busy")
		f.setReady(false)
		time.Sleep(7 * time.Second)
		p.want(t, "id: c0ffee-1\n\n"+end)

		// The node accepts a new watch, and does not move it backwards.
		ahead, _ := watchPage(t.Context(), f, "/v1/watch", "c0ffee-9")
		time.Sleep(7 * time.Second)
		ahead.want(t, "id: c0ffee-9\n\n"+end)
	})
}

// A replica is also unready during a shutdown, and while a recovered cluster waits.
func TestWatchStaysOnAnUnreadyReplicaWithACluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.setReady(false)
		p := &page{header: http.Header{}}
		r := httptest.NewRequestWithContext(t.Context(), "GET", "/v1/watch", nil)
		go NewHandler(Config{Backend: f, InCluster: func() error { return nil }}).ServeHTTP(p, r)
		time.Sleep(20 * time.Second)
		p.want(t, "id: c0ffee-0\n\n: alive\n\n")
	})
}

func TestWatchOutlastsAnOutage(t *testing.T) {
	for name, test := range map[string]struct {
		during string // the load balancer's choice while n1 has no leader
		stalls []bool
	}{
		"another node":  {"n2:1", nil},
		"the same node": {"n1:1", []bool{true, false}},
		"no node":       {"nobody:1", []bool{true, false}},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := new(network)
			first, second := newFake(), newFake()
			n.serve(t, "n1:1", NewHandler(Config{Backend: first}))
			n.serve(t, "n2:1", NewHandler(Config{Backend: second}))
			var choice atomic.Value
			choice.Store("n1:1")
			c := n.balanced(t, func() string { return choice.Load().(string) })
			go func() {
				time.Sleep(time.Second)
				first.setReady(false)
				choice.Store(test.during)
				time.Sleep(5 * time.Minute)
				choice.Store("n2:1")
				time.Sleep(10 * time.Second)
				grantOf(second, "k")
			}()
			var stalls []bool
			var events []string
			stalled := func(err error) { stalls = append(stalls, err != nil) }
			err := c.Watch(deadline(t, 6*time.Minute), tenure.WatchOptions{}, func() {}, stalled, func(e Event) error {
				events = append(events, e.Event)
				return nil
			})
			if !errors.Is(err, context.DeadlineExceeded) || !slices.Equal(events, []string{"granted"}) || !slices.Equal(stalls, test.stalls) {
				t.Errorf("%s: events %q, stalls %v, error %v", name, events, stalls, err)
			}
		})
	}
}

// With published container ports, each address is one replica, and the voters' own addresses are unreachable.
func TestSpareDoesNotDelayTheNextAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := new(network)
		n.serve(t, "host:1", http.HandlerFunc(respondAsSpare))
		n.serve(t, "host:2", NewHandler(Config{Backend: newFake()}))
		began := time.Now()
		_, err := n.client(t, "host:1", "host:2").Get(t.Context(), "k")
		if took := time.Since(began); err != nil || took > 100*time.Millisecond {
			t.Errorf("after %v: %v", took, err)
		}
	})
}

func TestClientPassesSparesAtSeveralBalancers(t *testing.T) {
	for _, addrs := range [][]string{{"balancer:1", "balancer:2"}, {"balancer:1", "down:1"}, {"down:1", "balancer:1"}} {
		synctest.Test(t, func(t *testing.T) {
			n := withSpare(t)
			c := n.client(t, addrs...)
			var dials atomic.Int64
			c.http.Transport.(*http.Transport).DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if !strings.HasPrefix(addr, "balancer:") {
					return nil, errNobody
				}
				if dials.Add(1) > 20 {
					return n.dial(ctx, network, "n1:1")
				}
				return n.dial(ctx, network, "spare:1")
			}
			if err := c.Transfer(deadline(t, 5*time.Second), "n2"); err != nil {
				t.Errorf("%q: %v", addrs, err)
			}
		})
	}
}
