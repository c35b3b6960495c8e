package fleet

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"example.com/tenure/holder"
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
	if f.leaves() || lease.AssertHeld() != nil {
		makeRoom()
		ctx, cancel := f.work.Finishing()
		defer cancel()
		return lease.Release(ctx)
	}
	long := time.AfterFunc(f.cfg.Patience, makeRoom) // many that hang don't keep the others away
	open, cancel := context.WithCancelCause(lease.Context())
	closed := context.AfterFunc(f.life, func() { cancel(ErrClosed) })
	slow := time.AfterFunc(f.cfg.OpenTimeout, func() { cancel(errSlow) })
	p := &tenancy[T]{tenant: name, lease: lease, opened: open, over: make(chan struct{})}
	p.ctx, p.cancel = context.WithCancelCause(context.Background())
	began, err := time.Now(), error(nil)
	returned, hangs := f.work.Attend(open, func() {
		p.value, err = task.Guard("Open", func() (T, error) { return f.cfg.Open(open, name, lease) })
	})
	closed() // what was opened may use the context for as long as it has the lease
	late := !slow.Stop()
	p.took = time.Since(began)
	long.Stop()
	makeRoom()
	if hangs || late && err == nil {
		f.metrics.Opened(p.took, errSlow)
		return f.abandonOpening(p, returned, &err)
	}
	f.metrics.Opened(p.took, err)
	if err != nil {
		if late {
			err = fmt.Errorf("%w: %v", errSlow, err) // not as the end of a context that somebody wanted
		}
		cancel(err)
		f.bar(name, p.took, nil) // before the release, so that nobody thinks of this replica then
		ctx, cancel := f.work.Finishing()
		defer cancel()
		return errors.Join(fmt.Errorf("open: %w", err), lease.Release(ctx))
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.openTenants[name] = p
	delete(f.failures, name)
	delete(f.taking, name)
	f.changed(name)
	if f.life.Err() != nil {
		f.giveUp(p, nil)
	}
	f.reconcile(f.table.Tenant(name)) // what it asked for meanwhile
	return nil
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
