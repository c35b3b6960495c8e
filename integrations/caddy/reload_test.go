package caddy_test

import (
	"fmt"
	"testing"

	"github.com/caddyserver/caddy/v2"
	"github.com/caddyserver/certmagic"

	"example.com/tenure"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

func TestReloadKeepsLocks(t *testing.T) {
	t.Setenv("XDG_DATA_HOME", t.TempDir())
	ctx := t.Context()
	addr := freeport.For(t)
	n, err := node.Open(ctx, node.Config{ID: "n1", Listen: addr, Storage: node.MemoryStorage(), Peers: []node.Peer{{ID: "n1", Addr: addr}}})
	check(t, err)
	defer n.Close()
	record := func() tenure.Record {
		view, err := n.Get(ctx, "certmagic/shop.test")
		check(t, err)
		return view.Record
	}
	load := func(storage string) error {
		return caddy.Load([]byte(`{"admin": {"disabled": true, "config": {"persist": false}}, "storage": `+storage+`}`), true)
	}
	files := fmt.Sprintf(`{"module": "file_system", "root": %q}`, t.TempDir())
	original := fmt.Sprintf(`{"module": "tenure", "addrs": [%q], "storage": %s}`, addr, files)

	for name, reload := range map[string]struct {
		storage string
		fails   bool
	}{
		"unchanged":       {storage: original},
		"other addresses": {storage: fmt.Sprintf(`{"module": "tenure", "addrs": [%q, %q], "storage": %s}`, addr, addr, files)},
		"other module":    {storage: files},
		"no addresses":    {storage: `{"module": "tenure", "storage": ` + files + `}`, fails: true},
		"unknown app":     {storage: original + `, "apps": {"unknown": {}}`, fails: true},
	} {
		check(t, load(original))
		storage := caddy.ActiveContext().Storage()
		check(t, storage.Lock(ctx, "shop.test"))
		before := record()
		if err := load(reload.storage); (err != nil) != reload.fails {
			t.Fatalf("%s: the reload returned %v", name, err)
		}
		if locked, err := storage.(certmagic.TryLocker).TryLock(ctx, "shop.test"); locked || err != nil || record() != before {
			t.Errorf("%s: TryLock returned %t and %v, and the record is %+v", name, locked, err, record())
		}
		check(t, storage.Unlock(ctx, "shop.test"))
		if storage.Unlock(ctx, "shop.test") == nil || record().Held {
			t.Errorf("%s: still locked after Unlock", name)
		}
		// An unloaded storage has closed its holder at the last unlock, and now needs a new one.
		check(t, storage.Lock(ctx, "shop.test"))
		if sameHolder := record().Owner == before.Owner; sameHolder != reload.fails {
			t.Errorf("%s: the owner is %s after %s", name, record().Owner, before.Owner)
		}
		check(t, load(original))
		check(t, caddy.Stop())
		if record().Held {
			t.Fatalf("%s: still locked after Caddy has stopped", name)
		}
	}
}
