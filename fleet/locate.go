package fleet

import (
	"context"
	"fmt"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/state"
)

// A query is one request's search for its tenant, across all its attempts.
type query struct {
	tenant   string
	route    string    // the kind of request, such as an HTTP pattern or a gRPC method
	deadline time.Time // for waiting; if zero, the first wait sets it from Patience
	waiting  time.Time // when the request first had to wait
}

// find is resolve with the deadline of wait.
func (f *Fleet[T]) find(ctx, wait context.Context, tenant string) (*openTenant[T], error) {
	deadline, _ := wait.Deadline()
	return f.resolve(ctx, &query{tenant: tenant, deadline: deadline})
}

// resolve returns the tenant once it is open on this replica. The caller counts
// as a running request until it calls leave.
func (f *Fleet[T]) resolve(ctx context.Context, q *query) (*openTenant[T], error) {
	p, changed, err := f.locate(ctx, q)
	if changed == nil {
		return p, err
	}
	q.waiting = time.Now()
	defer func() { f.metrics.Waited(time.Since(q.waiting)) }()
	for changed != nil {
		if err := f.await(ctx, q, changed); err != nil {
			return nil, err
		}
		p, changed, err = f.locate(ctx, q)
	}
	return p, err
}

// await waits for a change, at most until the query's deadline.
func (f *Fleet[T]) await(ctx context.Context, q *query, changed <-chan struct{}) error {
	if q.deadline.IsZero() {
		q.deadline = time.Now().Add(f.cfg.Patience)
	}
	ctx, cancel := context.WithDeadline(ctx, q.deadline)
	defer cancel()
	select {
	case <-changed:
		return nil
	case <-f.life.Done():
		return &tenure.UnavailableError{Key: f.keys.Tenant(q.tenant), Reason: "nothing was done", Err: ErrClosed}
	case <-ctx.Done():
		return &tenure.UnavailableError{Key: f.keys.Tenant(q.tenant), Reason: "no replica is serving the tenant", Err: ctx.Err()}
	}
}

// locate looks once. If the tenant is on its way, all it returns is a channel that
// is closed when that has changed.
func (f *Fleet[T]) locate(ctx context.Context, q *query) (*openTenant[T], <-chan struct{}, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	name := q.tenant
	if p := f.openTenants[name]; p != nil {
		if o := p.enter(ctx, q); o != nil {
			return o, nil, nil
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
