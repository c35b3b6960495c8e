package local

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/task"
	"example.com/tenure/internal/tenanterr"
)

// maxOpening is how many tenants a replica opens concurrently, not counting slow ones.
const maxOpening = 64

var errSlow = errors.New("the tenant's Open takes longer than OpenTimeout")

// A tenancy is one opening of a tenant: what Open returned, and the requests that use it.
type tenancy[T any] struct {
	lease  *holder.Lease
	opened context.Context // Open's context; it stays cancelled if the lease resumes
	took   time.Duration   // by Open
	value  T

	// ctx is cancelled when running requests have delayed the close for too long.
	ctx    context.Context
	cancel context.CancelCauseFunc
	over   chan struct{} // closed when the tenant is closed and released

	revived bool // it was retired when it opened, and the mark has been removed

	// These are set in on-demand fleets only, under the lock.
	slot     *slot
	idle     *time.Timer
	deletion deletion // not nil if it is closed to be deleted

	requests admission
}

// openLater opens a tenant of a batch and finishes its attempt, without a goroutine
// for each tenant that waits.
func (s *Tenants[T]) openLater(r *record[T], lease *holder.Lease) {
	a := r.attempt // only the attempt itself changes this field
	s.openers.Go(func() { s.finish(r, a, s.open(r, lease)) })
}

// open opens a tenant whose lease this replica holds. It releases the tenant instead
// if, when its turn comes, the replica is leaving or the gate is closed.
func (s *Tenants[T]) open(r *record[T], lease *holder.Lease) error {
	s.enterPhase(r, Opening)
	s.opening <- struct{}{}
	free := sync.OnceFunc(func() { <-s.opening })
	wanted := func() bool { return !s.leaving() && lease.AssertHeld() == nil }
	if !wanted() {
		free()
		return s.release(r, lease)
	}
	done, err := s.crashes.BeginOpen(r.name, lease, free)
	if err != nil || !wanted() {
		if free(); err == nil {
			done(false)
		}
		return errors.Join(err, s.release(r, lease))
	}
	long := time.AfterFunc(s.Work.Patience, free)
	ctx, cancel := context.WithCancelCause(lease.Context())
	unlink := context.AfterFunc(s.Work.Life, func() { cancel(ErrClosed) })
	timeout := time.AfterFunc(s.OpenTimeout, func() { cancel(errSlow) })
	p := &tenancy[T]{lease: lease, opened: ctx, over: make(chan struct{})}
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
	long.Stop()
	free()
	if !returned || late && call.Err == nil {
		s.Metrics.Opened(p.took, errSlow)
		return s.abandonOpen(r, p, call)
	}
	if err = call.Err; !errors.Is(err, tenanterr.ErrNoTenant) || s.MayBeListed != nil {
		s.Metrics.Opened(p.took, err)
	}
	if err != nil {
		if late {
			err = fmt.Errorf("%w: %v", errSlow, err) // not wrapped, or it would pass for an abort
		}
		cancel(err)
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
	r.tenancy, r.failures = p, 0
	s.opens++
	s.policy.opened(r)
	s.transition(r, Serving)
	if s.stopped() {
		s.close(r, Shutdown)
	}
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
		_, err = s.closeAndRelease(r, p)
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
