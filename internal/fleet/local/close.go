package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/placement"
	"example.com/tenure/internal/fleet/state"
)

// By default, a replica runs minClosing calls of Close concurrently, and up to maxClosing
// while they are fast.
const (
	minClosing = 64
	maxClosing = 1024
)

// close begins to close an open tenant, or updates the reason of a close that has
// begun. The caller holds the lock.
func (s *Tenants[T]) close(r *record[T], reason Reason) {
	if r.reason <= Idle {
		r.tenancy.closeWanted = time.Now()
	}
	if r.phase == Serving || reason != Move {
		r.reason = max(r.reason, reason)
	}
	switch p := r.tenancy; {
	case r.phase != Serving:
	case r.reason >= Evicted || s.stopped():
		p.closing.end()
		s.hold(r, nil)
	case !p.lingers && (p.closing == nil || p.closing.queued == nil):
		p.closing = s.closing.request(bulk, func(t *turn) {
			if s.linger(r, p) {
				t.end()
			} else {
				s.hold(r, t)
			}
		})
	}
}

// linger postpones a close while a stream is in its grace period. The tenant is served
// meanwhile, so the stream does not stall it. The caller holds the lock.
func (s *Tenants[T]) linger(r *record[T], p *tenancy[T]) bool {
	p.lingers = r.reason > Idle && p.requests.contains(func(c *request) bool {
		return !c.sent.IsZero() && !c.began.After(p.closeWanted) && !s.graceOver(p, c.began)
	})
	if p.lingers {
		time.AfterFunc(s.moment(), func() {
			s.Mu.Lock()
			defer s.Mu.Unlock()
			if p.lingers = false; r.tenancy == p && r.reason != NoReason {
				s.close(r, r.reason)
			}
		})
	}
	return p.lingers
}

// moment is how long an ordinary request is expected to take at most.
func (s *Tenants[T]) moment() time.Duration { return s.Work.Patience / 50 }

// taker returns the replica that is ready to take over an open tenant, or nil. It counts
// only if the table shows this tenure: it may be ready for an earlier one. The caller
// holds the lock.
func (s *Tenants[T]) taker(t *state.Tenant, p *tenancy[T]) *state.Peer {
	if t.Taker.Runs() && !s.isMe(t.Taker) && t.Epoch >= p.lease.Epoch() {
		return t.Taker
	}
	return nil
}

// hold stops admitting requests, and closes the tenant once the running ones have
// finished. t is its turn to call Close, or nil. The caller holds the lock.
func (s *Tenants[T]) hold(r *record[T], t *turn) {
	p, tenant := r.tenancy, s.Table.Tenant(r.name)
	taker, moves := s.taker(tenant, p), r.reason == Move
	if r.reason == NoReason || moves && taker == nil { // the reason has passed while it waited
		r.reason = NoReason
		t.end()
		return
	}
	if r.reason == Idle {
		s.Metrics.Evicted("idle")
	}
	if r.reason == Idle || r.reason == Evicted {
		p.slept.Store(p.slot != nil && !p.slot.background)
	}
	s.transition(r, Holding)
	began, quiet := time.Now(), p.requests.hold()
	_, why := tenant.Proposed()
	why = cmp.Or(why, s.Table.Vacates(s.Table.Peer(s.Me)), placement.Balance)
	proceed := func(t *turn) {
		s.closers.Go(func() {
			reopens, err := s.closeAndRelease(r, p, t)
			if err != nil {
				s.log.Log(hclog.Warn, "failed to close or release a tenant", r.name, err)
			} else if moves && !reopens {
				s.Metrics.Moved(string(why), time.Since(began))
			}
		})
	}
	whenQuiet := func() {
		if t.running() {
			proceed(t)
		} else {
			s.closing.request(urgent, proceed)
		}
	}
	if isClosed(quiet) {
		whenQuiet()
		return
	}
	yield := time.AfterFunc(s.moment(), t.free) // long requests must not block other tenants
	s.closers.Go(func() {
		closes := s.awaitRequests(r, p, taker, quiet)
		s.Mu.Lock()
		defer s.Mu.Unlock()
		if !yield.Stop() || !closes {
			t.end()
		}
		if closes {
			whenQuiet()
		}
	})
}

// Reopen closes an open tenant, which then opens again like one whose request returned
// ErrBroken. cause becomes its last error. The channel is closed once the tenant is
// closed, and nil if it is not open here.
func (s *Tenants[T]) Reopen(name string, cause error) <-chan struct{} {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	r := s.lookup(name)
	if r.tenancy == nil {
		return nil
	}
	r.lastErr = cause
	s.close(r, Broken)
	return r.tenancy.over
}

// awaitRequests waits until no request of a held tenant runs. It returns false if the
// tenant is served again, because the taker has withdrawn.
func (s *Tenants[T]) awaitRequests(r *record[T], p *tenancy[T], taker *state.Peer, quiet <-chan struct{}) bool {
	began := time.Now()
	check := time.NewTicker(max(s.Work.Patience/100, time.Millisecond))
	defer check.Stop()
	for {
		s.Mu.Lock()
		if r.reason == Move && !s.Table.Tenant(r.name).WantedBy(taker.Owner) && p.lease.AssertHeld() == nil && !s.stopped() {
			p.requests.resume()
			s.transition(r, Serving)
			s.Mu.Unlock()
			return false
		}
		newest, busy := p.requests.activity()
		changed, overdue := s.NextChange(r.name), busy && (s.graceOver(p, newest) || s.graceOver(p, began))
		s.Mu.Unlock()
		if overdue {
			s.cancelRequests(r, p, quiet)
			return true
		}
		// A stream has no end to wait for. One that is still sending gets a moment to finish.
		if time.Since(began) < s.moment() {
			p.requests.cancelStreams(s.moment())
		} else {
			p.requests.cancelStreams(0)
		}
		select {
		case <-quiet:
			return true
		case <-changed:
		case <-check.C:
			if _, busy := p.requests.activity(); !busy {
				return true // the tick came while this waited for the lock
			}
			s.relieve(r, p, time.Since(began))
		}
	}
}

// graceOver reports whether a request has had its time to finish. That counts from the
// request's start, or from the decision to close if that is later. A drain decides for all
// tenants, so that long requests cost it one grace period. The caller holds the lock.
func (s *Tenants[T]) graceOver(p *tenancy[T], began time.Time) bool {
	decided := time.Since(p.closeWanted)
	if s.leaving() {
		decided = max(decided, time.Since(s.leftAt))
	}
	return min(decided, time.Since(began)) >= s.Work.Patience*4/5 // held requests wait for the whole Patience
}

// reliefPeriod is how long a stalled move may admit any request.
func (s *Tenants[T]) reliefPeriod() time.Duration { return s.Work.Patience / 5 }

// relieve admits held requests that the running ones may be waiting for, while
// enough of the grace period is left for them to finish.
func (s *Tenants[T]) relieve(r *record[T], p *tenancy[T], held time.Duration) {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	newest, _ := p.requests.activity()
	limit := admitNone
	switch {
	case r.reason == Broken || r.reason == Delete || p.ctx.Err() != nil:
	case max(held, time.Since(newest)) < s.reliefPeriod(): // older requests are too slow to admit more of
		limit = admitAll
	case held < s.Work.Patience*3/5:
		limit = admitNested
	}
	if p.requests.relieve(limit) {
		s.notify(r)
	}
}

// cancelRequests cancels the running requests and waits for them. If they ignore
// that, it abandons the lease.
func (s *Tenants[T]) cancelRequests(r *record[T], p *tenancy[T], quiet <-chan struct{}) {
	p.cancel(ErrMoved)
	select {
	case <-quiet:
	case <-time.After(s.Work.Patience):
		s.abandon(r, p, "a request")
		<-quiet
	}
}

// abandon makes a tenant Stuck. It closes the gate and stops the renewals without a
// release, and bars this replica, so that another one queues for the lease.
func (s *Tenants[T]) abandon(r *record[T], p *tenancy[T], what string) {
	err := fmt.Errorf("%s has not returned in time", what)
	s.Mu.Lock()
	if r.lastErr = err; r.phase != Stuck {
		r.tenancy, r.reason = p, cmp.Or(r.reason, Broken)
		s.transition(r, Stuck)
		if !s.stopped() {
			s.Work.Go(func() { s.bar(r.name, p.took, p.over) })
		}
	}
	s.Mu.Unlock()
	cancelled, cancel := context.WithCancel(context.Background())
	cancel()
	_ = p.lease.Release(cancelled) // it only closes the gate
	s.log.Log(hclog.Error, "a request, Open or Close does not return; the tenant moves when its lease expires", r.name, err)
}

// closeAndRelease closes a tenant that no request uses, and releases it to its
// successor. t is its turn to call Close.
func (s *Tenants[T]) closeAndRelease(r *record[T], p *tenancy[T], t *turn) (reopens bool, err error) {
	lost := errors.Is(p.lease.Err(), tenure.ErrLost) // then a release grants nothing
	s.Mu.Lock()
	if r.phase != Stuck {
		s.transition(r, Closing)
	}
	sleeps := r.reason == Idle || r.reason == Evicted || r.reason == Shutdown
	s.Mu.Unlock()
	call := s.Work.Call("Close", func() error {
		if p.alarm != nil {
			p.alarm.Close(sleeps)
		}
		return s.Service.Close(p.value)
	})
	if !call.WaitFor(s.Work.Patience) {
		s.abandon(r, p, "Close")
		if !call.WaitFor(s.OpenTimeout) {
			t.free() // it hangs, and is not merely slow
			<-call.Returned
		}
	}
	p.cancel(ErrMoved)
	s.Mu.Lock()
	if t.complete(call.Err == nil); call.Err != nil {
		if r.lastErr = call.Err; s.unclean != nil {
			s.unclean[r.name] = call.Err
		}
	}
	to, stuck := s.successor(r, p), r.phase == Stuck
	if !stuck {
		s.transition(r, Releasing)
	}
	s.Mu.Unlock()
	ctx, cancel := s.Work.Finishing()
	defer cancel()
	if to != nil {
		err = p.lease.ReleaseTo(ctx, *to)
	} else {
		err = p.lease.Release(ctx)
	}
	if reopens = to != nil && to.Owner == s.Me && err == nil && !stuck && !lost; !reopens {
		to = nil
	}
	s.closed(r, p, to, err)
	return reopens, errors.Join(call.Err, err)
}

// successor returns who gets a closed tenant's lease, or nil for anybody. A tenant
// that may stay goes to this replica again, which spares the others an agreement.
// The caller holds the lock.
func (s *Tenants[T]) successor(r *record[T], p *tenancy[T]) *tenure.Successor {
	t, me := s.Table.Tenant(r.name), s.Table.Peer(s.Me)
	switch {
	case r.reason == Delete:
	case t.Retired:
		return nil
	case s.taker(t, p) != nil:
		return &tenure.Successor{Owner: t.Taker.Owner, RequestID: moveRequestID(t.Ticket), TTL: s.Work.TTL}
	case !s.policy.permanent() && (r.waiters.requests == 0 || r.waiters.deletes > 0):
		return nil // it sleeps
	case s.Table.Vacates(me) != "" || slices.Contains(t.Barred, me):
		return nil
	}
	self := s.Holder.Successor()
	return &self
}

// closed ends a tenancy. If self is not nil, the lease was released to this replica,
// which now reopens or erases the tenant. releaseErr says that the release failed.
func (s *Tenants[T]) closed(r *record[T], p *tenancy[T], self *tenure.Successor, releaseErr error) {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	close(p.over)
	if p.idle != nil {
		p.idle.Stop()
	}
	t, stuck := s.Table.Tenant(r.name), r.phase == Stuck
	released := !stuck && releaseErr == nil
	if released {
		t.Ended(p.lease.Epoch())
	}
	if self != nil {
		a := &attempt{planned: true}
		s.begin(r.name, Acquiring, a)
		s.Work.Go(func() { s.finish(r, a, s.collect(r, self.RequestID, p.deletion)) })
		return
	}
	if p.deletion != nil {
		p.deletion <- errNotErased
	}
	s.transition(r, Absent)
	if !released && t.Epoch == p.lease.Epoch() && (stuck || !s.stopped()) { // a closing replica tries a release only once
		s.giveBack(t)
		return
	}
	s.reconcile(t)
	s.adopt()
}

// collect takes the lease that this replica has released to itself, and opens or
// erases the tenant.
func (s *Tenants[T]) collect(r *record[T], requestID string, deleting deletion) error {
	ctx, cancel := s.Work.Finishing()
	defer cancel()
	lease, err := s.Holder.Collect(ctx, s.keys.Tenant(r.name), requestID, s.policy.leaseOptions())
	if deleting != nil {
		return s.finishDelete(r, deleting, lease, err)
	}
	if err != nil {
		return err
	}
	return s.open(r, lease, urgent, nil)
}
