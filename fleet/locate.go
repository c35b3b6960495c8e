package fleet

import (
	"context"
	"errors"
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

	attempt *taking // the latest attempt to open the tenant that the request waited for
	current bool    // the attempt began after the request, so its refusal applies
}

// waiters counts the calls that wait for one tenant.
type waiters struct{ requests, deletes int }

// countWaiting adds to a tenant's waiters. The caller holds the lock.
func (f *Fleet[T]) countWaiting(name string, add waiters) {
	w := f.waiting[name]
	w.requests += add.requests
	w.deletes += add.deletes
	if f.waiting[name] = w; w == (waiters{}) {
		delete(f.waiting, name)
	}
}

func (f *Fleet[T]) stopWaiting(name string, add waiters) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.countWaiting(name, add)
	if add.deletes != 0 {
		f.changed(name)
	}
}

// A refusal ends an attempt to open a tenant and the requests that wait for it.
// The cause is only logged, because it may hold details of the service.
type refusal struct {
	reason string
	cause  error
}

func (r *refusal) Error() string { return r.reason + ": " + r.cause.Error() }
func (r *refusal) Unwrap() error { return r.cause }

// refused returns the error that a request gets for a refusal.
func (f *Fleet[T]) refused(name string, r *refusal) error {
	if errors.Is(r, ErrNoTenant) {
		f.metrics.Refused("unknown")
		return noTenant(name)
	}
	return &tenure.UnavailableError{Key: f.keys.Tenant(name), Reason: r.reason}
}

func noTenant(name string) error { return fmt.Errorf("%.64q: %w", name, ErrNoTenant) }

// resolve returns the tenant once it is open on this replica. The caller counts
// as a running request until it calls leave.
func (f *Fleet[T]) resolve(ctx context.Context, q *query) (*openTenant[T], error) {
	f.mu.Lock()
	p, changed, err := f.locate(ctx, q)
	if changed != nil {
		f.countWaiting(q.tenant, waiters{requests: 1})
	}
	f.mu.Unlock()
	if changed == nil {
		return p, err
	}
	defer f.stopWaiting(q.tenant, waiters{requests: -1})
	q.waiting = time.Now()
	defer func() { f.metrics.Waited(time.Since(q.waiting)) }()
	for changed != nil {
		if err := f.await(ctx, q, changed); err != nil {
			return nil, f.explain(q, err)
		}
		f.mu.Lock()
		p, changed, err = f.locate(ctx, q)
		f.mu.Unlock()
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

// explain replaces the error of a wait that timed out for lack of a slot.
func (f *Fleet[T]) explain(q *query, err error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if q.attempt == nil || !q.attempt.full || !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	f.demand.refusals++
	f.metrics.Refused("full")
	return &tenure.UnavailableError{Key: f.keys.Tenant(q.tenant), Reason: "nothing was done", Err: ErrFull}
}

// locate checks once. If the request has to wait, it returns only a channel that
// is closed when the tenant changes. The caller holds the lock.
func (f *Fleet[T]) locate(ctx context.Context, q *query) (*openTenant[T], <-chan struct{}, error) {
	name := q.tenant
	if p := f.openTenants[name]; p != nil {
		if o := p.enter(ctx, q); o != nil {
			if p.slot != nil {
				f.demand.slots.touch(p.slot, o.request.began)
			}
			return o, nil, nil
		}
		f.reconcile(f.table.Tenant(name)) // reopen it immediately after an outage
	}
	if q.current && q.attempt.refusal != nil {
		return nil, nil, f.refused(name, q.attempt.refusal)
	}
	mine, err := f.responsible(name, f.table.Nominee)
	if err != nil {
		return nil, nil, err
	}
	if err := f.quarantineError(name); err != nil && f.openTenants[name] == nil {
		return nil, nil, err
	}
	if owner := f.stalledOwner(name); owner != nil {
		return nil, nil, elsewhere(name, owner)
	}
	if mine && f.waiting[name].deletes == 0 && f.bars[name] == 0 {
		f.take(name, false)
	}
	if t := f.taking[name]; t != nil && t != q.attempt {
		// An attempt that is older than the request may have missed a sign-up.
		q.attempt, q.current = t, mine || q.attempt != nil
	}
	return nil, f.nextChange(name), nil
}

// stalledOwner returns the replica that is slow to hand a tenant over, or nil. Its
// running requests may be waiting for one that waits here, which it can admit only
// if that is forwarded. The caller holds the lock.
func (f *Fleet[T]) stalledOwner(name string) *state.Peer {
	t := f.table.Lookup(name)
	if t == nil || !t.Served() || !t.Taker.Runs() || t.Taker == t.Owner || f.isMe(t.Owner) || t.Owner.Legacy() {
		return nil
	}
	stall := f.reliefPeriod() / 10
	switch age := time.Since(t.Ready); {
	case age < stall:
		time.AfterFunc(stall-age, func() {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.changed(name)
		})
	case age < f.reliefPeriod():
		return t.Owner
	}
	return nil
}

// responsible reports whether this replica should acquire a tenant that it does
// not serve. False without an error means that the tenant is in transition.
// choose picks the replica for a tenant without an owner. The caller holds the lock.
func (f *Fleet[T]) responsible(name string, choose func(tenant string) *state.Peer) (bool, error) {
	t, coming := f.table.Lookup(name), f.taking[name] // the table may lag behind the taking
	known := t != nil && t.Known()
	if t != nil && f.table.OnDemand {
		known = t.Served() && t.Epoch > t.Over || t.Taker.Runs()
	}
	switch {
	case known && t.Served() && t.Owner.Owner != f.me && !t.Taker.Runs() && (coming == nil || !coming.ready): // also during Warm
		err := elsewhere(name, t.Owner)
		err.decides = f.table.OnDemand
		return false, err
	case coming != nil || known || f.table.OnDemand && f.openTenants[name] != nil && !f.openTenants[name].abandoned:
		return false, nil
	case !state.IsTenant(name):
		return false, noTenant(name)
	case f.cfg.Tenants.list != nil && !f.table.OnDemand:
		if (t == nil || !t.Retired) && f.cfg.Tenants.mayHave(name, f.table.Complete()) {
			return false, nil
		}
		return false, noTenant(name)
	}
	p := choose(name)
	if p == nil || f.isMe(p) {
		return p != nil, nil
	}
	err := elsewhere(name, p)
	err.isNew, err.decides = true, true
	return false, err
}

func (f *Fleet[T]) isMe(p *state.Peer) bool { return p != nil && p.Owner == f.me }
