package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/placement"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// maxClosing is how many tenants a replica closes concurrently, not counting slow ones.
const maxClosing = 1024

// giveUp begins to give a tenant up, to whoever is ready to take it over or, if to
// is nil, to nobody: then there is no way back, also for one that was to be taken
// over. It is called with the fleet's lock held, and doesn't wait.
func (f *Fleet[T]) giveUp(p *tenancy[T], to *state.Peer) {
	if p.final = p.final || to == nil; p.parting {
		return
	}
	p.parting = true
	began, quiet := time.Now(), p.requests.hold()
	why := f.moveReason(p.tenant)
	f.closers.Go(func() {
		if !f.awaitRequests(p, to, quiet) {
			return
		}
		again, err := f.closeTenant(p)
		if to != nil && again == "" && err == nil {
			f.metrics.Moved(string(why), time.Since(began))
		}
		f.closed(p, again)
		if err != nil {
			f.tenantLog.Log(hclog.Warn, "failed to close or release a tenant", p.tenant, err)
		}
	})
}

// moveReason says why a tenant leaves this replica. The caller holds the lock.
func (f *Fleet[T]) moveReason(name string) placement.Reason {
	_, why := f.table.Tenant(name).Proposed()
	return cmp.Or(why, f.table.Vacates(f.table.Peer(f.me)), placement.Balance)
}

// reopen closes and reopens a tenant that a request found broken.
func (f *Fleet[T]) reopen(o *openTenant[T]) {
	f.mu.Lock()
	defer f.mu.Unlock()
	o.broken = true
	f.giveUp(o.tenancy, nil)
}

// closed notes that nothing of the tenant is left here. again is under which request id it
// was released to this replica itself, to be opened anew, or "".
func (f *Fleet[T]) closed(p *tenancy[T], again string) {
	f.mu.Lock()
	delete(f.openTenants, p.tenant)
	delete(f.expiring, p.tenant)
	close(p.over)
	if p.idle != nil {
		p.idle.Stop()
	}
	if p.deletion != nil && again == "" {
		p.deletion <- errNotErased
	}
	f.changed(p.tenant)
	t := f.table.Tenant(p.tenant)
	if !p.abandoned {
		t.Ended(p.lease.Epoch())
	}
	switch {
	case again != "":
		coming := &taking{planned: true, cancel: func() {}}
		f.taking[p.tenant] = coming
		f.work.Go(func() { f.finish(p.tenant, coming, f.openAgain(p.tenant, again, p.deletion)) })
	case p.abandoned && t.Epoch == p.lease.Epoch() && (f.life.Err() == nil || !p.free.IsZero()):
		f.giveBack(t) // unless Close has begun, and a release was just tried in vain
	default:
		f.reconcile(t)
		f.adopt()
	}
	f.freeSlot(p.tenant)
	if f.table.HasOrphans() {
		f.wake()
	}
	f.mu.Unlock()
}

// openAgain opens a tenant that this replica has released to itself, or erases it.
func (f *Fleet[T]) openAgain(name, requestID string, deleting deletion) error {
	ctx, cancel := f.work.Finishing()
	defer cancel()
	lease, err := f.holder.Collect(ctx, f.keys.Tenant(name), requestID, f.leaseOptions())
	if deleting != nil {
		return f.finishDelete(name, deleting, lease, err)
	}
	if err != nil {
		return err
	}
	return f.open(name, lease)
}

// awaitRequests waits until no request of the tenant runs. It returns false if
// the tenant stays, because the replica that wanted it has withdrawn.
func (f *Fleet[T]) awaitRequests(p *tenancy[T], to *state.Peer, quiet <-chan struct{}) bool {
	if _, busy := p.requests.activity(); !busy && to == nil {
		return true
	}
	began := time.Now()
	check := time.NewTicker(max(f.cfg.Patience/100, time.Millisecond))
	defer check.Stop()
	for {
		f.mu.Lock()
		if !p.final && !f.table.Tenant(p.tenant).WantedBy(to.Owner) && p.lease.AssertHeld() == nil && f.life.Err() == nil {
			p.parting = false
			p.requests.resume()
			f.changed(p.tenant)
			f.mu.Unlock()
			return false
		}
		changed, overdue := f.nextChange(p.tenant), f.graceOver(p, began)
		f.mu.Unlock()
		if overdue {
			f.cancelRequests(p, quiet)
			return true
		}
		select {
		case <-quiet:
			return true
		case <-changed:
		case <-check.C:
			if _, busy := p.requests.activity(); !busy {
				return true // the tick came while this waited for the lock
			}
			f.relieve(p, time.Since(began))
		}
	}
}

// graceOver reports whether the running requests have had their time to finish.
// In a drain that time counts from the start of the drain, or of the request if
// that is later, so that streams cost it once and not once per tenant. The
// caller holds the lock.
func (f *Fleet[T]) graceOver(p *tenancy[T], held time.Time) bool {
	grace := f.cfg.Patience * 4 / 5 // held requests wait for the whole Patience
	newest, busy := p.requests.activity()
	return busy && (time.Since(held) >= grace || f.leaves() && min(time.Since(f.leftAt), time.Since(newest)) >= grace)
}

// reliefPeriod is how long a stalled move may admit any request.
func (f *Fleet[T]) reliefPeriod() time.Duration { return f.cfg.Patience / 5 }

// relieve admits held requests that the running ones may be waiting for, while
// enough of the grace period is left for them to finish.
func (f *Fleet[T]) relieve(p *tenancy[T], held time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	newest, _ := p.requests.activity()
	limit := admitNone
	switch {
	case p.broken || p.deletion != nil || p.ctx.Err() != nil:
	case max(held, time.Since(newest)) < f.reliefPeriod(): // older requests are streams, or too slow to admit more of
		limit = admitAll
	case held < f.cfg.Patience*3/5:
		limit = admitNested
	}
	if p.requests.relieve(limit) {
		f.changed(p.tenant)
	}
}

// cancelRequests cancels the running requests and waits for them. If they ignore
// that, it closes the gate and lets the lease expire.
func (f *Fleet[T]) cancelRequests(p *tenancy[T], quiet <-chan struct{}) {
	p.cancel(errMoved)
	select {
	case <-quiet:
	case <-time.After(f.cfg.Patience):
		f.abandon(p)
		<-quiet
	}
}

// abandon closes the gate and ends the renewals without a release. The others hear
// that the tenant is not served here, and wait in the queue for it.
func (f *Fleet[T]) abandon(p *tenancy[T]) {
	f.mu.Lock()
	known := p.abandoned || f.openTenants[p.tenant] != p
	if !p.abandoned {
		p.free = time.Now().Add(f.cfg.TTL)
	}
	if !known {
		f.expiring[p.tenant] = p.free
	}
	if p.abandoned = true; !known && f.life.Err() == nil {
		f.work.Go(func() { f.bar(p.tenant, p.took, p.over) })
	}
	f.changed(p.tenant)
	f.mu.Unlock()
	now, cancel := context.WithCancel(context.Background())
	cancel()
	err := p.lease.Release(now)
	f.tenantLog.Log(hclog.Error, "a request, Open or Close does not return; the tenant moves when its lease expires", p.tenant, err)
}

// closeTenant closes a tenant that no request uses any more, and then releases it: to
// who is ready to take it over at that moment, or to this replica again if it may stay:
// under the request id that is returned then.
func (f *Fleet[T]) closeTenant(p *tenancy[T]) (again string, err error) {
	lost := errors.Is(p.lease.Err(), tenure.ErrLost) // then it is released to nobody
	late := time.AfterFunc(f.cfg.Patience, func() { f.abandon(p) })
	_, err = task.Guard("Close", func() (none struct{}, err error) { return none, f.cfg.Close(p.value) })
	late.Stop()
	p.cancel(errMoved)
	f.mu.Lock()
	to := f.successor(p)
	f.mu.Unlock()
	ctx, cancel := f.work.Finishing()
	defer cancel()
	release := p.lease.Release
	if to != nil {
		release = func(ctx context.Context) error { return p.lease.ReleaseTo(ctx, *to) }
	}
	unreleased := release(ctx)
	f.mu.Lock()
	defer f.mu.Unlock()
	if unreleased != nil {
		p.abandoned = true
	}
	if to != nil && to.Owner == f.me && !p.abandoned && !lost {
		again = to.RequestID
	}
	return again, errors.Join(err, unreleased)
}

// successor is how the tenant is released to who is ready to take it over: under
// a request id that both know, from the key that says so. If nobody is and it may stay, it
// was closed to be opened anew: then it goes to this replica, since others would first have
// to agree on who takes it. Who was ready to take over an earlier tenure doesn't count: a
// replica may have a tenant before its table says so. It is called with the lock held; nil is for anybody.
func (f *Fleet[T]) successor(p *tenancy[T]) *tenure.Successor {
	t, me, epoch := f.table.Tenant(p.tenant), f.table.Peer(f.me), p.lease.Epoch()
	switch {
	case p.deletion != nil:
		again := f.holder.Successor()
		return &again
	case t.Retired:
		return nil
	case t.Taker.Runs() && t.Taker != me && t.Epoch >= epoch:
		return &tenure.Successor{Owner: t.Taker.Owner, RequestID: requestID(t.Ticket), TTL: f.cfg.TTL}
	case f.demand != nil && (f.waiting[p.tenant].requests == 0 || f.waiting[p.tenant].deletes > 0):
		return nil // it sleeps
	case f.table.Vacates(me) == "" && !slices.Contains(t.Barred, me):
		again := f.holder.Successor()
		return &again
	}
	return nil
}

func requestID(ticket uint64) string { return fmt.Sprintf("move-%d", ticket) }

// release ends a tenure under which the tenant is not open.
func (f *Fleet[T]) release(name string, lease *holder.Lease) error {
	ctx, cancel := f.work.Finishing()
	defer cancel()
	if err := lease.Release(ctx); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.table.Tenant(name).Ended(lease.Epoch())
	return nil
}
