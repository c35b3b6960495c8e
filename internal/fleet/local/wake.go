package local

import (
	"context"
	"errors"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/task"
	"example.com/tenure/internal/tenanterr"
)

const (
	// maxChecking limits the concurrent calls of Exists.
	maxChecking = 64
	// queuedPerTurn limits a wake queue, as a multiple of its concurrency.
	queuedPerTurn = 256
)

var overloaded = &refusal{"the replica is overloaded; nothing was done", errors.New("more tenants wake than it can open; add replicas or raise MaxOpening")}

// A wakeQueue is a limiter that sheds load. The lock guards it.
type wakeQueue struct {
	limiter
	shedUntil time.Time // a wake was refused recently, so the queue is not a passing burst
}

// claim wakes a sleeping tenant for the requests that wait for it. A wake is admitted
// before it evicts a tenant or takes a free lease. Otherwise wakes that are never served
// would evict tenants, whose next requests would add more wakes.
func (d *onDemand[T]) claim(ctx context.Context, r *record[T], a *attempt) (err error) {
	s := d.s
	s.Mu.Lock()
	class := interactive
	if a.background {
		class = background
	}
	s.Mu.Unlock()
	wanted := func() bool { // a request that is not background work starts its own attempt
		return r.waiters.requests > 0 && r.waiters.deletes == 0 && s.isMe(s.Table.Nominee(r.name)) && a.background == (class == background)
	}
	if err := d.checkExists(ctx, r, a, class, wanted); err != nil {
		return err
	}
	var lease *holder.Lease
	if s.ownerOverdue(r.name) { // a turn must not wait for a lease to expire
		if lease, err = s.acquireSleeping(ctx, r, true); err != nil {
			return err
		}
		s.enterPhase(r, Reserving)
	}
	admitted, err := d.awaitTurn(ctx, &d.wakes, r, a, class, wanted)
	defer admitted.free()
	if err == nil {
		err = d.awaitSlot(ctx, r, a, wanted)
	}
	switch {
	case err != nil && lease != nil:
		admitted.free()
		return errors.Join(err, s.release(r, lease))
	case err != nil:
		return err
	case lease == nil:
		if lease, err = s.acquireSleeping(ctx, r, false); err != nil {
			return err
		}
	}
	if err = s.open(r, lease, urgent, admitted); err == nil {
		s.Metrics.Woke()
	}
	return err
}

// awaitTurn waits in a queue for as long as wanted, which it calls with the lock held,
// returns true. A burst may wait for most of Patience. Once that was not enough, wakes
// are refused quickly until the overload has passed.
func (d *onDemand[T]) awaitTurn(ctx context.Context, q *wakeQueue, r *record[T], a *attempt, c class, wanted func() bool) (*turn, error) {
	s := d.s
	s.Mu.Lock()
	defer s.Mu.Unlock()
	wait := s.Work.Patience * 4 / 5
	if q.queues[c].Len() >= queuedPerTurn*q.base {
		wait = 0
	} else if c != background && time.Now().Before(q.shedUntil) {
		wait = s.Work.Patience / 10
	}
	deadline, started := time.Now().Add(wait), make(chan struct{})
	t := q.request(c, func(*turn) { close(started) })
	for {
		switch {
		case ctx.Err() != nil || r.waiters.requests == 0 || !t.running() && !wanted():
			t.end()
			return nil, context.Canceled
		case t.running():
			return t, nil
		case d.full && q == &d.wakes && wait > 0: // the turns wait for slots, so the request gets ErrFull
			a.full, deadline = true, time.Now().Add(wait)
		case !time.Now().Before(deadline):
			t.end()
			if c != background {
				q.shedUntil = time.Now().Add(s.Work.Patience)
			}
			return nil, overloaded
		}
		task.Signal(s.backlog)
		changed := s.NextChange(r.name)
		s.Mu.Unlock()
		select {
		case <-started:
		case <-changed:
		case <-ctx.Done():
		case <-time.After(time.Until(deadline)):
		}
		s.Mu.Lock()
	}
}

// checkExists returns a refusal unless Exists accepts the name.
func (d *onDemand[T]) checkExists(ctx context.Context, r *record[T], a *attempt, c class, wanted func() bool) error {
	if d.Exists == nil {
		return nil
	}
	t, err := d.awaitTurn(ctx, &d.checks, r, a, c, wanted)
	if err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, d.s.Work.Patience)
	defer cancel()
	call := d.s.Work.Call("Exists", func() error {
		defer t.free()
		exists, err := d.Exists(limited, r.name)
		if err == nil && !exists {
			return tenanterr.ErrNoTenant
		}
		return err
	})
	if err = context.DeadlineExceeded; call.Wait(limited, 0) {
		err = call.Err
	}
	if err == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	return &refusal{"Exists failed", err}
}

// ownerOverdue reports whether a tenant's lease is held by a replica that is overdue or
// cannot serve it.
func (s *Tenants[T]) ownerOverdue(name string) bool {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	t := s.Table.Lookup(name)
	return t != nil && t.Owner != nil && !t.Served()
}

// acquireSleeping acquires the lease of a tenant that no replica serves. With queue, it
// waits for the current lease to end.
func (s *Tenants[T]) acquireSleeping(ctx context.Context, r *record[T], queue bool) (*holder.Lease, error) {
	acquire := s.Holder.Acquire
	if queue {
		acquire = s.Holder.AcquireWait
	}
	s.enterPhase(r, Acquiring)
	lease, err := acquire(ctx, s.keys.Tenant(r.name), s.policy.leaseOptions())
	switch {
	case errors.Is(err, tenure.ErrHeld):
		task.Sleep(ctx, watchDelay) // the watch is about to name the winner
	case err != nil && !errors.Is(ctx.Err(), context.Canceled):
		err = &refusal{"the tenant's lease could not be acquired", err}
	}
	return lease, err
}

// closeBackground closes a tenant that only background work has used, once that has
// ended. The caller holds the lock.
func (s *Tenants[T]) closeBackground(r *record[T]) {
	if p := r.tenancy; r.phase == Serving && p.slot != nil && p.slot.background && r.waiters.requests == 0 {
		if _, busy := p.requests.activity(); !busy {
			s.close(r, Idle)
		}
	}
}
