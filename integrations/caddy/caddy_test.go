package caddy_test

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	"github.com/caddyserver/caddy/v2"
	"github.com/caddyserver/caddy/v2/caddyconfig/caddyfile"
	_ "github.com/caddyserver/caddy/v2/modules/filestorage"
	"github.com/caddyserver/certmagic"

	tenurecaddy "example.com/tenure/integrations/caddy"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

// Two Caddys that share a folder lock in the cluster, as a Caddyfile says.
func TestModule(t *testing.T) {
	addr := freeport.For(t)
	n, err := node.Open(t.Context(), node.Config{ID: "n1", Listen: addr, Storage: node.MemoryStorage(), Peers: []node.Peer{{ID: "n1", Addr: addr}}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	ctx, cancel := caddy.NewContext(caddy.Context{Context: context.Background()})
	defer cancel()
	folder := t.TempDir()
	provision := func() certmagic.Storage {
		var s tenurecaddy.Storage
		d := caddyfile.NewTestDispenser("tenure " + n.Addr() + " {\n storage file_system " + folder + "\n}")
		if err := s.UnmarshalCaddyfile(d); err != nil {
			t.Fatal(err)
		}
		raw, err := json.Marshal(s)
		if err != nil {
			t.Fatal(err)
		}
		module, err := ctx.LoadModuleByID("caddy.storage.tenure", raw)
		if err != nil {
			t.Fatal(err)
		}
		storage, err := module.(caddy.StorageConverter).CertMagicStorage()
		if err != nil {
			t.Fatal(err)
		}
		return storage
	}
	a, b := provision(), provision()
	if err := a.Lock(t.Context(), "example.com"); err != nil {
		t.Fatal(err)
	}
	if err := a.Store(t.Context(), "k", []byte("v")); err != nil {
		t.Fatal(err)
	}
	short, stop := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer stop()
	if err := b.Lock(short, "example.com"); err == nil {
		t.Error("both have the lock")
	}
	if err := a.Unlock(t.Context(), "example.com"); err != nil {
		t.Error(err)
	}
	if err := b.Lock(t.Context(), "example.com"); err != nil {
		t.Error(err)
	}
	if v, err := b.Load(t.Context(), "k"); err != nil || string(v) != "v" {
		t.Errorf("got %q, %v", v, err)
	}
}
