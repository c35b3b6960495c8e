package caddy_test

import (
	"context"
	"encoding/json"
	"fmt"
	"testing"

	"github.com/caddyserver/caddy/v2"
	"github.com/caddyserver/certmagic"

	"example.com/tenure/internal/testdata/ways"
)

// The module dials TCP, so this test needs real time.
func TestOneOwner(t *testing.T) {
	dir := t.TempDir()
	ways.InRealTime(t, "caddy", map[string]ways.Contender{
		"Caddy's Lock": contender(dir, func(ctx context.Context, s certmagic.Storage, name string) (bool, error) {
			err := s.Lock(ctx, name)
			return err == nil, err
		}),
		"Caddy's TryLock": contender(dir, func(ctx context.Context, s certmagic.Storage, name string) (bool, error) {
			return s.(certmagic.TryLocker).TryLock(ctx, name)
		}),
	})
}

// contender loads the module for each attempt, because its client stays with the first cluster that it has reached.
func contender(dir string, take func(context.Context, certmagic.Storage, string) (bool, error)) ways.Contender {
	return func(ctx context.Context, c *ways.Candidate) error {
		loaded, unload := caddy.NewContext(caddy.Context{Context: context.Background()})
		defer unload()
		config := fmt.Sprintf(`{"addrs": [%q], "storage": {"module": "file_system", "root": %q}}`, c.Addr, dir)
		module, err := loaded.LoadModuleByID("caddy.storage.tenure", json.RawMessage(config))
		if err != nil {
			return err
		}
		storage, err := module.(caddy.StorageConverter).CertMagicStorage()
		if err != nil {
			return err
		}
		waiting, cancel := context.WithTimeout(ctx, ways.CallTimeout)
		defer cancel()
		if locked, err := take(waiting, storage, c.Key); !locked {
			return err
		}
		defer storage.Unlock(ctx, c.Key)
		return c.OwnBriefly(ctx)
	}
}
