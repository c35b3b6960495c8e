package fleet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// giveUp begins to give a tenant up, to whoever is ready to take it over or, if to
// is nil, to nobody: then there is no way back, also for one that was to be taken
// over. It is called with the fleet's lock held, and doesn't wait.
func (f *Fleet[T]) giveUp(p *openTenant[T], to *state.Peer) {
	if p.final = p.final || to == nil; p.parting {
		return
	}
	p.parting = true
	p.hold(true)
	f.work.Go(func() {
		if !f.awaitRequests(p, to) {
			return
		}
		again, err := f.closeTenant(p)
		f.closed(p, again)
		if err != nil {
			f.cfg.Logger.Warn("a tenant was not closed as it should be", "tenant", p.tenant, "error", err)
		}
	})
}

// closed notes that nothing of the tenant is left here. again is under which request id it
// was released to this replica itself, to be opened anew, or "".
func (f *Fleet[T]) closed(p *openTenant[T], again string) {
	f.mu.Lock()
	delete(f.openTenants, p.tenant)
	close(p.over)
	f.changed(p.tenant)
	t := f.table.Tenant(p.tenant)
	if !p.abandoned {
		t.Ended(p.lease.Epoch())
	}
	switch {
	case again != "":
		coming := &taking{planned: true, cancel: func() {}}
		f.taking[p.tenant] = coming
		f.work.Go(func() { f.finish(p.tenant, coming, f.openAgain(p.tenant, again)) })
	case p.abandoned && t.Epoch == p.lease.Epoch() && (f.life.Err() == nil || !p.free.IsZero()):
		f.giveBack(t) // unless Close has begun, and a release was just tried in vain
	default:
		f.reconcile(t)
		f.adopt()
	}
	f.mu.Unlock()
	f.wake()
}

// openAgain opens a tenant that this replica has released to itself.
func (f *Fleet[T]) openAgain(name, requestID string) error {
	ctx, cancel := f.work.Finishing()
	defer cancel()
	lease, err := f.holder.Collect(ctx, f.keys.Tenant(name), requestID, holder.Presence)
	if err != nil {
		return err
	}
	return f.open(name, lease)
}

// awaitRequests waits until no request of the tenant runs. It is false if the tenant
// stays after all: who was to take it over has given up, or has gone.
func (f *Fleet[T]) awaitRequests(p *openTenant[T], to *state.Peer) bool {
	patience := time.NewTimer(f.cfg.Patience * 4 / 5) // a request that waits for the tenant does so for all of it
	defer patience.Stop()
	quiet := p.quiet()
	for {
		f.mu.Lock()
		off := !p.final && !f.table.Tenant(p.tenant).WantedBy(to.Owner) && p.lease.AssertHeld() == nil && f.life.Err() == nil
		if off {
			p.parting = false
			p.hold(false)
			f.changed(p.tenant)
		}
		changed := f.nextChange(p.tenant)
		f.mu.Unlock()
		if off {
			return false
		}
		select {
		case <-quiet:
			return true
		case <-changed:
		case <-patience.C:
			p.cancel(errMoved)
			select {
			case <-quiet:
				return true
			case <-time.After(f.cfg.Patience):
			}
			// What still runs finds the gate closed, and the key is free when its
			// TTL has passed.
			f.abandon(p)
			<-quiet
			return true
		}
	}
}

// abandon closes the gate and ends the renewals without a release. The others hear
// that the tenant is not served here, and wait in the queue for it.
func (f *Fleet[T]) abandon(p *openTenant[T]) {
	f.mu.Lock()
	known := p.abandoned || f.openTenants[p.tenant] != p
	if !p.abandoned {
		p.free = time.Now().Add(f.cfg.TTL)
	}
	if p.abandoned = true; !known && f.life.Err() == nil {
		f.work.Go(func() { f.bar(p.tenant, p.took, p.over) })
	}
	f.changed(p.tenant)
	f.mu.Unlock()
	now, cancel := context.WithCancel(context.Background())
	cancel()
	err := p.lease.Release(now)
	f.cfg.Logger.Error("a request, Open or Close holds a tenant up: it can be served elsewhere when its lease has expired", "tenant", p.tenant, "error", err)
}

// closeTenant closes a tenant that no request uses any more, and then releases it: to
// who is ready to take it over at that moment, or to this replica again if it may stay:
// under the request id that is returned then.
func (f *Fleet[T]) closeTenant(p *openTenant[T]) (again string, err error) {
	lost := errors.Is(p.lease.Err(), tenure.ErrLost) // then it is released to nobody
	late := time.AfterFunc(f.cfg.Patience, func() { f.abandon(p) })
	_, err = task.Guard("Close", func() (none struct{}, err error) { return none, f.cfg.Close(p.value) })
	late.Stop()
	p.cancel(errMoved)
	f.mu.Lock()
	to := f.successor(f.table.Tenant(p.tenant), p.lease.Epoch())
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
func (f *Fleet[T]) successor(t *state.Tenant, epoch uint64) *tenure.Successor {
	me := f.table.Peer(f.me)
	switch {
	case t.Retired:
		return nil
	case t.Taker.Runs() && t.Taker != me && t.Epoch >= epoch:
		return &tenure.Successor{Owner: t.Taker.Owner, RequestID: requestID(t.Ticket), TTL: f.cfg.TTL}
	case f.table.Vacates(me) == "" && !slices.Contains(t.Barred, me):
		again := f.holder.Successor()
		return &again
	}
	return nil
}

func requestID(ticket uint64) string { return fmt.Sprintf("move-%d", ticket) }
