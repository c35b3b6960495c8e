package client_test

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/wire"
)

// A balancer is a network in which balancer:1 leads to a spare a number of times, and then to the follower n1.
type balancer struct {
	client.Network
	inside client.Network
	spares atomic.Int64
}

func (b *balancer) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if addr != "balancer:1" {
		return b.Network.Dial(ctx, addr)
	}
	if b.spares.Add(-1) >= 0 {
		return b.inside.Dial(ctx, "spare:1")
	}
	return b.inside.Dial(ctx, "n1:1")
}

// newBalancer starts a spare and three voters. The leader is n3.
func newBalancer(t *testing.T, spares int64, unreachable ...string) *balancer {
	_, network := leaders{"n1": "n3", "n2": "n3", "n3": "n3"}.serve(t)
	for _, host := range unreachable {
		network.Cut("c", host)
	}
	l, err := network.Host("spare").Listen("spare:1")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	hello := wire.Hello{
		NodeID: "r4", Incarnation: "i", Addr: "spare:1", FormatVersion: uint64(fsm.NewestVersion()),
		Referral: &wire.Referral{ClusterID: "c", Voters: []string{"n1:1", "n2:1", "n3:1"}},
	}
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = wire.ReadHello(conn)
			_ = wire.Answer(conn, hello, nil)
		}
	}()
	b := &balancer{Network: network.Host("c"), inside: network.Host("balancer")}
	b.spares.Store(spares)
	return b
}

// behindBalancer returns a client whose only address is a load balancer.
func behindBalancer(t *testing.T, spares int64, unreachable ...string) *client.Client {
	b := newBalancer(t, spares, unreachable...)
	c, err := client.Dial(client.Config{Addrs: []string{"balancer:1"}, Network: b})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func TestBalancerWithSpares(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		renew(t, behindBalancer(t, 50, "n1", "n2", "n3"), 3*time.Second)
	})
}

func TestSpareLeadsToReachableVotersPromptly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		renew(t, behindBalancer(t, 1<<30), 100*time.Millisecond)
	})
}

func TestErrorNamesTheSpare(t *testing.T) {
	for timeout := 500 * time.Millisecond; timeout < 8*time.Second; timeout += time.Second {
		synctest.Test(t, func(t *testing.T) {
			c := behindBalancer(t, 1<<30, "n1", "n2", "n3")
			limited := func() context.Context {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				t.Cleanup(cancel)
				return ctx
			}
			renewed := c.Renew(limited(), tenure.RenewRequest{Owner: "o", Renewals: []tenure.Renewal{{Key: "k", Epoch: 1, TTL: time.Minute}}})
			_, getErr := c.Get(limited(), "k")
			_, watchErr := c.Watch(tenure.WatchOptions{})
			for _, err := range []error{renewed[0].Err, getErr, watchErr} {
				if err == nil || !strings.Contains(err.Error(), "balancer:1 reaches only a spare") || strings.Contains(err.Error(), "no cluster") {
					t.Errorf("with a timeout of %v: %v", timeout, err)
				}
			}
		})
	}
}

// publishedPorts is a network that reaches each replica only at an address which the replica does not advertise.
type publishedPorts struct{ client.Network }

func (p publishedPorts) Dial(ctx context.Context, addr string) (net.Conn, error) {
	inside, ok := map[string]string{"host:1": "spare:1", "host:2": "spare:1", "host:3": "n3:1"}[addr]
	if !ok {
		return nil, &net.DNSError{Err: "no such host", Name: addr}
	}
	return p.Network.Dial(ctx, inside)
}

func TestSparesDoNotDelayTheNextAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, err := client.Dial(client.Config{Addrs: []string{"host:1", "host:2", "host:3"}, Network: publishedPorts{newBalancer(t, 0).inside}})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		renew(t, c, time.Second)
	})
}
