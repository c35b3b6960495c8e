package caddy_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/caddyserver/caddy/v2"
	"github.com/caddyserver/certmagic"

	"example.com/tenure"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

func TestLostLockAndOutage(t *testing.T) {
	t.Setenv("XDG_DATA_HOME", t.TempDir())
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	addr := freeport.For(t)
	n, err := node.Open(ctx, node.Config{ID: "n1", Listen: addr, Storage: node.MemoryStorage(), Peers: []node.Peer{{ID: "n1", Addr: addr}}})
	check(t, err)
	defer n.Close()
	record := func() tenure.Record {
		view, err := n.Get(ctx, "certmagic/shop.test")
		check(t, err)
		return view.Record
	}
	check(t, caddy.Load(fmt.Appendf(nil, `{"admin": {"disabled": true, "config": {"persist": false}},
		"storage": {"module": "tenure", "addrs": [%q], "storage": {"module": "file_system", "root": %q}}}`, addr, t.TempDir()), true))
	defer caddy.Stop()
	storage := caddy.ActiveContext().Storage()

	check(t, storage.Lock(ctx, "shop.test"))
	lost := record()
	check(t, n.Release(ctx, tenure.ReleaseRequest{Owner: lost.Owner, Endings: []tenure.Ending{{Key: lost.Key, Epoch: lost.Epoch}}})[0].Err)
	for !record().Held { // The holder notices the loss at its next renewal.
		check(t, ctx.Err())
		check(t, storage.(certmagic.LockLeaseRenewer).RenewLockLease(ctx, "shop.test", time.Minute))
		time.Sleep(50 * time.Millisecond)
	}
	check(t, storage.Unlock(ctx, "shop.test"))
	if record().Held {
		t.Error("still locked after Unlock")
	}

	check(t, n.Close())
	locked, err := storage.(certmagic.TryLocker).TryLock(ctx, "shop.test")
	if locked || err == nil || ctx.Err() != nil {
		t.Errorf("without the cluster, TryLock returned %t and %v", locked, err)
	}
}
