package caddy_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/caddyserver/caddy/v2"
	"github.com/caddyserver/caddy/v2/caddyconfig/caddyfile"

	"example.com/tenure/auth"
	tenurecaddy "example.com/tenure/integrations/caddy"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestLockOverTLS(t *testing.T) {
	t.Chdir(t.TempDir())
	ca, err := auth.NewAuthority("test")
	check(t, err)
	check(t, os.WriteFile("ca.crt", ca.Cert, 0o600))
	for _, name := range []string{"nodes", "lease"} {
		issued, err := ca.Issue(name)
		check(t, err)
		check(t, os.WriteFile(name+".crt", issued.Cert, 0o600))
		check(t, os.WriteFile(name+".key", issued.Key, 0o600))
	}
	files, err := auth.Files("nodes.crt", "nodes.key", "ca.crt")
	check(t, err)
	addr := freeport.For(t)
	n, err := node.Open(t.Context(), node.Config{
		ID: "n1", Listen: addr, Storage: node.MemoryStorage(), Peers: []node.Peer{{ID: "n1", Addr: addr}},
		TLS: &auth.TLS{Credentials: files, NodeName: "nodes"},
	})
	check(t, err)
	defer n.Close()

	var s tenurecaddy.Storage
	text := fmt.Sprintf("tenure %s {\n storage file_system data\n tls lease.crt lease.key ca.crt nodes\n}", addr)
	check(t, s.UnmarshalCaddyfile(caddyfile.NewTestDispenser(text)))
	raw, err := json.Marshal(s)
	check(t, err)
	limited, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	ctx, cancel := caddy.NewContext(caddy.Context{Context: limited})
	defer cancel()
	module, err := ctx.LoadModuleByID("caddy.storage.tenure", raw)
	check(t, err)
	storage, err := module.(caddy.StorageConverter).CertMagicStorage()
	check(t, err)
	check(t, storage.Lock(ctx, "example.com"))
	check(t, storage.Unlock(ctx, "example.com"))

	check(t, os.Remove("lease.key"))
	if _, err := ctx.LoadModuleByID("caddy.storage.tenure", raw); err == nil || !strings.Contains(err.Error(), "lease.key") {
		t.Errorf("with a missing key file: %v", err)
	}
}

func TestInvalidTLSDirective(t *testing.T) {
	for _, line := range []string{"tls", "tls a b", "tls a b c d e", "tls a b c\n tls a b c"} {
		d := caddyfile.NewTestDispenser("tenure 127.0.0.1:1 {\n " + line + "\n storage file_system data\n}")
		if err := new(tenurecaddy.Storage).UnmarshalCaddyfile(d); err == nil || !strings.Contains(err.Error(), "tls") {
			t.Errorf("%q: %v", line, err)
		}
	}
}
