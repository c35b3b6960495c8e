package httpapi

import (
	"context"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
)

// A faultyNode serves a fake until it is frozen or isolated.
type faultyNode struct {
	*fake
	frozen, isolated atomic.Bool
	requests         atomic.Int64 // other than probes
}

func (n *faultyNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	probe := r.URL.Path == "/readyz"
	if !probe {
		n.requests.Add(1)
	}
	switch {
	case n.isolated.Load() && probe:
		w.WriteHeader(http.StatusServiceUnavailable)
	case n.frozen.Load(), n.isolated.Load() && r.URL.Path != "/v1/status":
		io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	default:
		NewHandler(Config{Backend: n.fake}).ServeHTTP(w, r)
	}
}

// withTwoNodes runs a test with two addresses, and again with one name for both nodes.
func withTwoNodes(t *testing.T, test func(t *testing.T, c *Client, first, second *faultyNode)) {
	for _, addrs := range [][]string{{"n1:1", "n2:1"}, {"all:1"}} {
		synctest.Test(t, func(t *testing.T) {
			n := &network{hosts: map[string][]string{"all": {"n1", "n2"}}}
			shared := newFake()
			first, second := &faultyNode{fake: shared}, &faultyNode{fake: shared}
			n.serve(t, "n1:1", first)
			n.serve(t, "n2:1", second)
			test(t, n.client(t, addrs...), first, second)
		})
	}
}

func deadline(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func TestClientSendsNothingToUselessNode(t *testing.T) {
	for name, operation := range map[string]func(context.Context, *Client) error{
		"get": func(ctx context.Context, c *Client) error { _, err := c.Get(ctx, "k"); return err },
		"release": func(ctx context.Context, c *Client) error {
			_, err := c.Release(ctx, ReleaseRequest{Owner: "o"})
			return err
		},
		"configure": func(ctx context.Context, c *Client) error { return c.Configure(ctx, ClusterRequest{Finalize: true}) },
		"backup":    func(ctx context.Context, c *Client) error { return c.Backup(ctx, io.Discard) },
	} {
		for _, frozen := range []bool{true, false} {
			withTwoNodes(t, func(t *testing.T, c *Client, first, _ *faultyNode) {
				first.frozen.Store(frozen)
				first.isolated.Store(!frozen)
				if err := operation(deadline(t, 200*time.Millisecond), c); err != nil || first.requests.Load() != 0 {
					t.Errorf("%s, frozen %v: %v; the first node got %d requests", name, frozen, err, first.requests.Load())
				}
			})
		}
	}
}

func TestStatusComesFromUnreadyNode(t *testing.T) {
	withTwoNodes(t, func(t *testing.T, c *Client, first, _ *faultyNode) {
		first.isolated.Store(true)
		if _, err := c.Status(t.Context()); err != nil || first.requests.Load() != 1 {
			t.Errorf("%v; the first node got %d requests", err, first.requests.Load())
		}
	})
}

func TestClientLeavesNodeThatFreezesBetweenPages(t *testing.T) {
	withTwoNodes(t, func(t *testing.T, c *Client, first, _ *faultyNode) {
		for range 2 {
			if _, err := c.List(deadline(t, 5*time.Second), tenure.Listing{}); err != nil {
				t.Fatal(err)
			}
			first.frozen.Store(true)
		}
	})
}

func TestWatchLeavesOnlyIsolatedNode(t *testing.T) {
	withTwoNodes(t, func(t *testing.T, c *Client, first, second *faultyNode) {
		go collect(t.Context(), c, tenure.WatchOptions{}, 1)
		for want := range int64(2) {
			time.Sleep(3 * monitorEvery)
			if got := second.requests.Load(); got != want || first.requests.Load() != 1 {
				t.Errorf("isolated %v: the second node got %d watches", first.isolated.Load(), got)
			}
			first.isolated.Store(true)
		}
	})
}
