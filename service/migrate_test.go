package service

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/fleet"
)

type migration = func(ctx context.Context, tenant string, version int) (changed bool, err error)

// registerMigration treats the number of a tally's records as its version.
func registerMigration(f *fleet.Fleet[*tally]) migration {
	migrate := fleet.Register(f, "migrate", func(ctx context.Context, t *tally, version int) (changed bool, err error) {
		return t.upgradeTo(ctx, version) // does nothing if it has run before
	})
	return migrate
}

func (t *tally) upgradeTo(ctx context.Context, version int) (changed bool, err error) {
	for ; err == nil && t.count.Load() < int64(version); changed = true {
		_, err = t.log.Append(ctx, []byte("+"))
	}
	return changed, err
}

func migrateAll(ctx context.Context, store *durable.Store, migrate migration, version int) error {
	var failures []error
	for tenant, err := range store.Keys(ctx) {
		if err == nil {
			_, err = migrate(fleet.Background(ctx), tenant, version)
		}
		failures = append(failures, err)
	}
	return errors.Join(failures...)
}

func TestMigrationEvictsNoActiveTenant(t *testing.T) {
	const tenants, maxOpen = 60, 5
	s := newSite(t, 1)
	var activeOpens atomic.Int32
	all := s.ready([]string{"r1", "r2"}, func(p *process) {
		p.maxOpen = maxOpen
		p.onOpen = func(tenant string) {
			if tenant[0] == 'r' {
				activeOpens.Add(1)
			}
		}
	})
	for i := range tenants {
		_, err := all[0].migrate(fleet.Background(t.Context()), fmt.Sprint("t", i), 1)
		must(t, err)
	}
	all[0].own()
	all[1].own()
	time.Sleep(1500 * time.Millisecond) // an ordinary call could now evict them

	must(t, migrateAll(t.Context(), all[1].replica.Store(), all[1].migrate, 3))
	for i := range tenants {
		if changed, err := all[0].migrate(fleet.Background(t.Context()), fmt.Sprint("t", i), 3); changed || err != nil {
			t.Errorf("the job missed t%d: %v", i, err)
		}
	}
	s.await("only the active tenants to be open", func() bool { return all[0].fleet.Status().Tenants == 2 })
	all[0].own()
	all[1].own()
	if activeOpens.Load() != 2 {
		t.Errorf("the two active tenants were opened %d times", activeOpens.Load())
	}
}
