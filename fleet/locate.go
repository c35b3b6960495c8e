package fleet

import (
	"context"
	"fmt"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/state"
)

// find returns the tenant once it is open here, with the caller counted among its
// requests until it calls leave. It gives up when wait ends.
func (f *Fleet[T]) find(ctx, wait context.Context, tenant string) (*openTenant[T], error) {
	nested := ctx.Value(inside{tenant}) != nil
	for {
		p, changed, err := f.locate(tenant, nested)
		if p != nil || err != nil {
			return p, err
		}
		select {
		case <-changed:
		case <-f.life.Done():
			return nil, &tenure.UnavailableError{Key: f.keys.Tenant(tenant), Reason: "nothing was done", Err: ErrClosed}
		case <-wait.Done():
			return nil, &tenure.UnavailableError{Key: f.keys.Tenant(tenant), Reason: "nobody serves it at the moment", Err: wait.Err()}
		}
	}
}

// locate looks once. If the tenant is on its way, all it returns is a channel that
// is closed when that has changed.
func (f *Fleet[T]) locate(name string, nested bool) (*openTenant[T], <-chan struct{}, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if p := f.openTenants[name]; p != nil {
		if p.lease.AssertHeld() == nil && p.opened.Err() == nil && p.enter(nested) { // else another replica may have it, or what Open began has ended
			return p, nil, nil
		}
		f.reconcile(f.table.Tenant(name)) // after an outage it is to be opened anew at once
	}
	t := f.table.Lookup(name)
	coming := f.taking[name] // which the table may not know of yet
	known := t != nil && t.Known()
	switch {
	case known && t.Served() && t.Owner.Owner != f.me && !t.Taker.Runs() && (coming == nil || !coming.ready): // also while this replica warms up
		return nil, nil, elsewhere(name, t.Owner)
	case coming != nil || known:
	case f.cfg.Tenants.list != nil || !state.IsTenant(name):
		return nil, nil, fmt.Errorf("%.64q: %w", name, ErrNoTenant)
	default:
		// All who are asked for it at once have it served by the same replica.
		p := f.table.Nominee(name)
		switch {
		case p == nil:
			return nil, f.nextChange(""), nil
		case p.Owner != f.me:
			err := elsewhere(name, p)
			err.isNew = true
			return nil, nil, err
		}
		f.take(f.table.Tenant(name), false)
	}
	return nil, f.nextChange(name), nil
}
