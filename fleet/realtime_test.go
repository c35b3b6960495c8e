package fleet_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

// TestRealTime covers moves, drains, failed opens, crashes, sleep and deletion
// without virtual time, so that they also run under the race detector.
func TestRealTime(t *testing.T) {
	t.Parallel()
	if !underRace {
		skipIfShort(t)
	}
	for _, demand := range []bool{false, true} {
		t.Run(fmt.Sprint("on demand ", demand), func(t *testing.T) {
			t.Parallel()
			realTime(t, demand)
		})
	}
}

func realTime(t *testing.T, demand bool) {
	w := newWorld(t, 24)
	defer w.end()
	w.hangs, w.broken[w.names[0]] = true, "r1"
	w.change = func(c *fleet.Config[*book]) {
		c.Logger = hclog.New(&hclog.LoggerOptions{Name: c.Replica, Output: t.Output()})
		c.TTL, c.Patience = 4*time.Second, time.Minute
		c.Warm = func(context.Context, string) error { return nil }
		if demand {
			c.Tenants = fleet.OnDemand(fleet.Demand{Idle: 30 * time.Millisecond, MaxOpen: 6})
			c.Erase = func(context.Context, string, *holder.Lease) error { return nil }
		}
	}
	entry, cordoned, drained, killed := w.join("r1"), w.join("r2"), w.join("r3"), w.join("r4")
	round := func() {
		for _, name := range w.names {
			entry.expect(name, 200)
		}
	}
	stop := sync.OnceFunc(repeat(4, func(int) {
		entry.expect(w.names[rand.IntN(len(w.names))], 200)
		entry.Status()
		time.Sleep(5 * time.Millisecond)
	}))
	defer stop()
	round()
	if err := entry.use(w.names[1], func(context.Context, *book) error { return fleet.ErrBroken }); !errors.Is(err, fleet.ErrBroken) {
		t.Error(err)
	}
	if demand {
		w.must(entry.remove(w.names[1]))
	}
	w.must(fleet.Cordon(w.Context(), w.store, "books", cordoned.name))
	await(t, func() error {
		if n := w.loads()[cordoned.name]; n > 0 {
			return fmt.Errorf("the cordoned replica has %d tenants", n)
		}
		return nil
	})
	w.must(fleet.Uncordon(w.Context(), w.store, "books", cordoned.name))
	w.must(drained.Drain(w.Context()))
	round()
	stop() // a crash may fail the requests that are in flight
	killed.kill()
	round()
	killed.link.set(true)
}

// A sleeping tenant has no record, so nothing that happens to the cluster may
// declare its data dead or undo its deletion.
func TestDemandOutlivesTheCluster(t *testing.T) {
	t.Parallel()
	skipIfShort(t)
	w, ctx := newWorld(t, 0), t.Context()
	var v vault
	start := func(storage node.Storage) (*node.Node, *replica) {
		addr := freeport.For(t)
		n, err := node.Open(ctx, node.Config{ID: "n1", Listen: addr, Peers: []node.Peer{{ID: "n1", Addr: addr}}, Storage: storage})
		w.must(err)
		t.Cleanup(func() { n.Close() })
		await(t, func() error { return n.Configure(ctx, tenure.ClusterChange{StoresKnown: true}) })
		onDemand(fleet.Demand{}, v.configure, func(c *fleet.Config[*book]) { c.Cluster = n })(w)
		return n, w.join("r1")
	}
	n, r := start(node.MemoryStorage())
	defer w.end()
	v.store(r, "kept")
	r.leave()

	forgetUnrelatedKey(w, n)
	r = w.join("r1")
	v.expect(r, "kept")

	var backup bytes.Buffer
	_, err := n.Backup(ctx, &backup)
	w.must(errors.Join(err, r.remove("ann"), r.Close(), n.Close()))
	restored := node.MemoryStorage()
	_, err = node.Restore(ctx, bytes.NewReader(backup.Bytes()), node.RestoreConfig{ID: "n1", Storage: restored, HoldersStopped: true})
	w.must(err)
	n, r = start(restored)
	v.expect(r, "")
	v.store(r, "new account")
	w.must(errors.Join(r.Close(), n.Close()))

	_, r = start(node.MemoryStorage())
	v.expect(r, "new account")
}

// forgetUnrelatedKey raises the forgotten floor, unless it is stopped.
func forgetUnrelatedKey(w *world, store tenure.Store) {
	h, err := holder.New(holder.Config{Store: store, Replica: "other"})
	w.must(err)
	lease, err := h.Acquire(w.Context(), "unrelated")
	w.must(err)
	w.must(errors.Join(lease.ReleaseForgotten(w.Context()), h.Close(w.Context())))
}
