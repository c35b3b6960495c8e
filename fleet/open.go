package fleet

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// mostOpening is how many tenants a replica opens at once, without those whose Open has taken
// longer than the Patience.
const mostOpening = 64

// errSlow ends an Open that takes too long.
var errSlow = errors.New("the tenant's Open takes longer than OpenTimeout")

// open opens a tenant whose lease this replica has. It waits for a place first, and releases
// the tenant if the replica leaves or has been cut off by then.
func (f *Fleet[T]) open(name string, lease *holder.Lease) error {
	f.opening <- struct{}{}
	makeRoom := sync.OnceFunc(func() { <-f.opening })
	wanted := func() bool { return !f.leaves() && lease.AssertHeld() == nil }
	if !wanted() {
		makeRoom()
		return f.release(name, lease)
	}
	done, err := f.watchOpen(name, lease, makeRoom)
	if err != nil || !wanted() {
		if makeRoom(); err == nil {
			done(false)
		}
		return errors.Join(err, f.release(name, lease))
	}
	long := time.AfterFunc(f.cfg.Patience, makeRoom) // many that hang don't keep the others away
	open, cancel := context.WithCancelCause(lease.Context())
	closed := context.AfterFunc(f.life, func() { cancel(ErrClosed) })
	slow := time.AfterFunc(f.cfg.OpenTimeout, func() { cancel(errSlow) })
	p := &tenancy[T]{tenant: name, lease: lease, opened: open, over: make(chan struct{})}
	p.ctx, p.cancel = context.WithCancelCause(context.Background())
	began := time.Now()
	returned, hangs := f.work.Attend(open, func() {
		p.value, err = task.Guard("Open", func() (T, error) { return f.cfg.Open(open, name, lease) })
	})
	done(true)
	closed() // what was opened may use the context for as long as it has the lease
	late := !slow.Stop()
	p.took = time.Since(began)
	long.Stop()
	makeRoom()
	if hangs || late && err == nil {
		f.metrics.Opened(p.took, errSlow)
		return f.abandonOpening(p, returned, &err)
	}
	if !errors.Is(err, ErrNoTenant) || f.cfg.Tenants.list != nil {
		f.metrics.Opened(p.took, err)
	}
	if err != nil {
		if late {
			err = fmt.Errorf("%w: %v", errSlow, err) // not as the end of a context that somebody wanted
		}
		cancel(err)
		err = f.openFailed(name, p.took, err) // before the release, so that no replica retries too early
		return errors.Join(err, f.release(name, lease))
	}
	p.revived = f.revive(name)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.openTenants[name] = p
	if f.demand != nil {
		f.sleepWhenIdle(p)
	}
	if t := f.taking[name]; f.demand == nil && t != nil && !t.planned && t.epoch > 0 {
		f.metrics.FailedOver()
	}
	f.opens++
	delete(f.failures, name)
	delete(f.taking, name)
	f.changed(name)
	if f.life.Err() != nil {
		f.giveUp(p, nil)
	}
	f.reconcile(f.table.Tenant(name)) // what it asked for meanwhile
	return nil
}

// openFailed keeps a tenant whose Open failed from being retried immediately.
func (f *Fleet[T]) openFailed(name string, took time.Duration, err error) error {
	unknown := errors.Is(err, ErrNoTenant) && f.cfg.Tenants.list == nil
	if unknown && f.demand == nil { // its record remains, and would make it an orphan
		ctx, cancel := f.work.Finishing()
		defer cancel()
		unknown = state.Mark(ctx, f.cfg.Cluster, f.cfg.Name, f.keys.Retired(name)) == nil
	}
	if unknown || !f.bar(name, took, nil) && f.demand != nil {
		return &refusal{"Open failed", err}
	}
	return fmt.Errorf("open: %w", err)
}

// revive removes the mark that openFailed has set, now that the tenant exists.
func (f *Fleet[T]) revive(name string) bool {
	if f.cfg.Tenants.list != nil || f.demand != nil {
		return false
	}
	f.mu.Lock()
	t := f.table.Tenant(name)
	retired := t.Retired || t.Over > t.Epoch || t.Over == t.Epoch && t.Owner != nil // or the table lags behind the last attempt
	f.mu.Unlock()
	ctx, cancel := f.work.Finishing()
	defer cancel()
	return retired && state.Unmark(ctx, f.cfg.Cluster, f.cfg.Name, f.keys.Retired(name)) == nil
}

// abandonOpening gives a tenant up whose Open took too long, and may not have returned.
// err is what it returns.
func (f *Fleet[T]) abandonOpening(p *tenancy[T], returned <-chan struct{}, err *error) error {
	f.mu.Lock()
	p.parting = true
	p.requests.hold()
	f.openTenants[p.tenant] = p // nothing else is done with it here until that is over
	delete(f.taking, p.tenant)
	f.changed(p.tenant)
	f.mu.Unlock()
	f.abandon(p)
	<-returned
	if *err == nil {
		_, *err = f.closeTenant(p)
	}
	f.closed(p, "")
	return errors.Join(context.Cause(p.opened), *err)
}
