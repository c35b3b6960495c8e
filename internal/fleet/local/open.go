package local

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/alarm"
	"example.com/tenure/internal/fleet/task"
	"example.com/tenure/internal/tenanterr"
)

var errSlow = errors.New("the tenant's Open takes longer than OpenTimeout")

// A tenancy is one opening of a tenant: what Open returned, and the requests that use it.
type tenancy[T any] struct {
	lease  *holder.Lease
	opened context.Context // Open's context; it stays cancelled if the lease resumes
	took   time.Duration   // by Open
	value  T
	alarm  *alarm.Tenure // nil without alarms

	// ctx is cancelled when running requests have delayed the close for too long.
	ctx    context.Context
	cancel context.CancelCauseFunc
	over   chan struct{} // closed when the tenant is closed and released

	closeWanted time.Time // when it got its reason to close
	lingers     bool      // see linger
	closing     *turn     // while it waits in Serving for its turn to close
	served      bool      // false if Open timed out
	revived     bool      // it was retired when it opened, and the mark has been removed

	// These are set in on-demand fleets only, under the lock.
	slot     *slot
	idle     *time.Timer
	deletion deletion // not nil if it is closed to be deleted

	slept    atomic.Bool // it closed for being idle or was evicted, and not only background work had used it
	requests admission
}

// openLater opens a tenant of a batch and finishes its attempt, without a goroutine
// for each tenant that waits.
func (s *Tenants[T]) openLater(r *record[T], lease *holder.Lease) {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	a := r.attempt
	s.queueOpen(r, bulk, func(t *turn) {
		s.openers.Go(func() { s.finish(r, a, s.openNow(r, lease, t, nil)) })
	})
}

// queueOpen requests a tenant's turn to open. The caller holds the lock.
func (s *Tenants[T]) queueOpen(r *record[T], c class, start func(*turn)) {
	s.transition(r, Opening)
	if !s.opening.request(c, start).running() {
		task.Signal(s.backlog)
	}
}

// open waits for a turn and calls openNow.
func (s *Tenants[T]) open(r *record[T], lease *holder.Lease, c class, admitted *turn) error {
	started := make(chan *turn, 1)
	s.Mu.Lock()
	s.queueOpen(r, c, func(t *turn) { started <- t })
	s.Mu.Unlock()
	return s.openNow(r, lease, <-started, admitted)
}

// openNow opens a tenant whose lease this replica holds. It releases the tenant instead
// if the replica is leaving or the gate is closed. It ends both turns, the second of which
// is a wake's or nil, when Open returns or is abandoned.
func (s *Tenants[T]) openNow(r *record[T], lease *holder.Lease, t, admitted *turn) error {
	free := func() { t.free(); admitted.free() }
	wanted := func() bool { return !s.leaving() && lease.AssertHeld() == nil }
	if !wanted() {
		free()
		return s.release(r, lease)
	}
	p := &tenancy[T]{lease: lease, over: make(chan struct{})}
	done, err := s.crashes.BeginOpen(r.name, lease, p.slept.Load, func(wait func()) {
		free()
		wait()
		t = s.opening.await(urgent)
	})
	if err != nil || !wanted() {
		if free(); err == nil {
			done(false)
		}
		return errors.Join(err, s.release(r, lease))
	}
	ctx, cancel := context.WithCancelCause(lease.Context())
	unlink := context.AfterFunc(s.Work.Life, func() { cancel(ErrClosed) })
	timeout := time.AfterFunc(s.OpenTimeout, func() { cancel(errSlow) })
	p.opened = ctx
	p.ctx, p.cancel = context.WithCancelCause(context.Background())
	began := time.Now()
	call := s.Work.Call("Open", func() (err error) {
		p.value, err = s.Service.Open(ctx, r.name, lease)
		return err
	})
	returned := call.Wait(ctx, s.Work.Patience)
	done(true)
	unlink() // the tenant may use the context for as long as it has the lease
	late := !timeout.Stop()
	p.took = time.Since(began)
	free()
	if !returned || late && call.Err == nil {
		s.Metrics.Opened(p.took, errSlow)
		s.Opened(r.name, p.took, errSlow)
		return s.abandonOpen(r, p, call)
	}
	s.Opened(r.name, p.took, call.Err)
	if err = call.Err; !errors.Is(err, tenanterr.ErrNoTenant) || s.MayBeListed != nil {
		s.Metrics.Opened(p.took, err)
	}
	if err != nil {
		if late {
			err = fmt.Errorf("%w: %v", errSlow, err) // not wrapped, or it would pass for an abort
		}
		if cancel(err); errors.Is(err, tenanterr.ErrNoTenant) {
			ctx, cancel := s.Work.Finishing()
			defer cancel()
			_ = s.dropAlarms(ctx, r.name, lease) // a hint that stays causes another attempt
		}
		err = s.openFailed(r.name, p.took, err) // before the release, so that no replica retries too early
		return errors.Join(err, s.release(r, lease))
	}
	p.revived = s.policy.revive(r.name)
	s.serve(r, p)
	return nil
}

// serve lets requests enter a tenant that has opened.
func (s *Tenants[T]) serve(r *record[T], p *tenancy[T]) {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	r.tenancy, r.failures, p.served = p, 0, true
	s.opens++
	s.policy.opened(r)
	s.startAlarm(r.name, p)
	s.transition(r, Serving)
	if s.stopped() {
		s.close(r, Shutdown)
	}
	s.closeBackground(r)
	s.reconcile(s.Table.Tenant(r.name)) // its keys may have changed meanwhile
}

// openFailed keeps a tenant whose Open failed from being retried immediately.
func (s *Tenants[T]) openFailed(name string, took time.Duration, err error) error {
	unknown := errors.Is(err, tenanterr.ErrNoTenant) && s.policy.rejected(name)
	if unknown || !s.bar(name, took, nil) && !s.policy.permanent() {
		return &refusal{"Open failed", err}
	}
	return fmt.Errorf("open: %w", err)
}

// abandonOpen gives up a tenant whose Open has timed out, and closes it if Open succeeds
// after all.
func (s *Tenants[T]) abandonOpen(r *record[T], p *tenancy[T], call *task.Call) error {
	p.requests.hold()
	s.abandon(r, p, "Open")
	<-call.Returned
	err := call.Err
	if err == nil {
		_, err = s.closeAndRelease(r, p, s.closing.await(urgent))
	} else {
		s.closed(r, p, nil, nil)
	}
	return errors.Join(context.Cause(p.opened), err)
}

// release ends a tenure under which the tenant is not open.
func (s *Tenants[T]) release(r *record[T], lease *holder.Lease) error {
	s.enterPhase(r, Releasing)
	ctx, cancel := s.Work.Finishing()
	defer cancel()
	if err := lease.Release(ctx); err != nil {
		return err
	}
	s.Mu.Lock()
	defer s.Mu.Unlock()
	s.Table.Tenant(r.name).Ended(lease.Epoch())
	return nil
}

// backlogCheck is how often a replica with a backlog checks it.
const backlogCheck = time.Second

// publishBacklog holds the backlog key while tenants keep waiting for a turn to open.
// The planner does not rebalance meanwhile.
func (s *Tenants[T]) publishBacklog() {
	var signs task.Signs
	for {
		select {
		case <-s.backlog:
		case <-s.Leaving.Done():
			return
		}
		for waiting := true; waiting; {
			task.Sleep(s.Leaving, backlogCheck)
			s.Mu.Lock()
			waiting = s.opening.waiting()+s.policy.queued() > 0 && !s.leaving()
			s.Mu.Unlock()
			var keys []string
			if waiting {
				keys = append(keys, s.keys.Backlog(s.Me))
			}
			signs.Set(s.Leaving, s.Work, s.Holder, keys)
		}
	}
}
