package certmagic_test

import (
	"context"
	"testing"

	tenurecertmagic "example.com/tenure/integrations/certmagic"
	"example.com/tenure/internal/testdata/ways"
)

func TestOneOwner(t *testing.T) {
	ways.InVirtualTime(t, "certmagic", map[string]ways.Contender{
		"CertMagic's Lock": func(ctx context.Context, c *ways.Candidate) error {
			storage := tenurecertmagic.New(nil, c.Locks)
			if err := storage.Lock(ctx, c.Key); err != nil {
				return err
			}
			defer storage.Unlock(ctx, c.Key)
			return c.OwnWhileLocked(ctx)
		},
		"CertMagic's TryLock": func(ctx context.Context, c *ways.Candidate) error {
			storage := tenurecertmagic.New(nil, c.Locks)
			if locked, err := storage.TryLock(ctx, c.Key); !locked {
				return err
			}
			defer storage.Unlock(ctx, c.Key)
			return c.OwnWhileLocked(ctx)
		},
	})
}
