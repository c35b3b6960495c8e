package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
	"example.com/tenure/internal/tenanterr"
)

// watchDelay is how long the changes of one batch take to arrive through the watch.
const watchDelay = 10 * time.Millisecond

// An attempt is one try to get a tenant's lease, and then to open or erase it. The
// lock guards its fields.
type attempt struct {
	planned    bool     // the tenant is handed to this replica, and not claimed by it
	epoch      uint64   // of the previous tenure
	ready      bool     // the owner may have released the tenant to it, so it cannot be aborted
	aborted    bool     // it has become obsolete
	background bool     // only background work has waited for it
	full       bool     // it waits for a slot
	refusal    *refusal // why it failed, if waiting requests must fail too
	cancel     context.CancelFunc
}

func (a *attempt) abort() {
	if a.aborted = true; a.cancel != nil {
		a.cancel()
	}
}

// canTake reports whether an attempt may start. The caller holds the lock.
func (s *Tenants[T]) canTake(name string) bool {
	r := s.lookup(name)
	return r.phase == Absent && !r.inWarm && !s.stopped()
}

// begin records an attempt. The caller holds the lock, and must call finish later.
func (s *Tenants[T]) begin(name string, phase Phase, a *attempt) *record[T] {
	r := s.record(name)
	r.attempt = a
	s.transition(r, phase)
	return r
}

var errNotHandedOver = errors.New("the tenant's owner did not hand it over")

// start runs an attempt in its own goroutine. The caller holds the lock.
func (s *Tenants[T]) start(name string, planned bool, run func(context.Context, *record[T], *attempt) error) *attempt {
	ctx, cancel := context.WithTimeoutCause(s.Work.Life, s.MoveTime, errNotHandedOver)
	a := &attempt{planned: planned, cancel: cancel}
	if t := s.Table.Lookup(name); t != nil {
		a.epoch = t.Epoch
	}
	r := s.begin(name, Reserving, a)
	s.Work.Go(func() {
		defer cancel()
		s.finish(r, a, run(ctx, r, a))
	})
	return a
}

// finish ends an attempt. Unless it has opened the tenant, the tenant becomes Absent.
func (s *Tenants[T]) finish(r *record[T], a *attempt, err error) {
	s.Mu.Lock()
	unknown := errors.As(err, &a.refusal) && errors.Is(err, tenanterr.ErrNoTenant) // clients choose these names
	failed := err != nil && !unknown && !errors.Is(err, tenure.ErrHeld) && !errors.Is(err, context.Canceled)
	if failed {
		r.lastErr = err
	}
	if r.attempt == a {
		s.transition(r, Absent)
	}
	if t := s.Table.Lookup(r.name); t != nil && a.aborted { // meanwhile it may have been granted to this replica
		t.Offer(nil, time.Time{})
		s.reconcile(t)
		s.adopt()
	}
	s.Mu.Unlock()
	if failed {
		s.log.Log(hclog.Warn, "failed to take a tenant", r.name, err)
	}
}

// adopt takes over the grants that noteGrant has collected, in one batch. It gives
// back those that it cannot adopt. The caller holds the lock.
func (s *Tenants[T]) adopt() {
	var tenures []tenure.Tenure
	var records []*record[T]
	for _, t := range s.granted {
		if name := strings.TrimPrefix(t.Key, s.keys.Tenant("")); !s.InUse(name) && !s.stopped() {
			tenures, records = append(tenures, t), append(records, s.begin(name, Acquiring, &attempt{planned: true}))
		}
	}
	if s.granted = nil; len(tenures) == 0 {
		return
	}
	s.Work.Go(func() {
		ctx, cancel := context.WithTimeout(s.Work.Life, s.Work.TTL)
		defer cancel()
		for i, got := range s.Holder.Adopt(ctx, tenures, s.policy.leaseOptions()) {
			r := records[i]
			if got.Err == nil {
				s.openLater(r, got.Lease)
				continue
			}
			s.Mu.Lock()
			s.transition(r, Absent)
			if t := s.Table.Tenant(r.name); t.Epoch == tenures[i].Epoch && !s.stopped() {
				s.giveBack(t)
			}
			s.Mu.Unlock()
		}
	})
}

// giveBack releases a tenure of an Absent tenant, for which this replica has no
// lease. The caller holds the lock.
func (s *Tenants[T]) giveBack(t *state.Tenant) {
	ending := tenure.Ending{Key: s.keys.Tenant(t.Name), Epoch: t.Epoch}
	if _, held := s.Holder.Lookup(ending.Key); held {
		return // only its lease may end it, which closes the gate first
	}
	r := s.record(t.Name)
	s.transition(r, Releasing)
	r.expires = time.Now().Add(s.Work.TTL)
	s.Work.Go(func() {
		s.Work.Insist(func(ctx context.Context) error {
			return s.Store.Release(ctx, tenure.ReleaseRequest{Owner: s.Me, Endings: []tenure.Ending{ending}})[0].Err
		})
		s.Mu.Lock()
		defer s.Mu.Unlock()
		s.transition(r, Absent)
		t := s.Table.Tenant(r.name)
		t.Ended(ending.Epoch)
		s.reconcile(t)
		s.adopt()
	})
}

// arrivingPerTurn limits the moved tenants that wait for or are in Open, as a multiple
// of MaxOpening. Further moves pause.
const arrivingPerTurn = 3

// receive is the target's side of a planned move. The owner releases the lease to this
// replica once it sees the move key.
func (s *Tenants[T]) receive(ctx context.Context, r *record[T], a *attempt) error {
	if err := s.policy.reserve(ctx, r, a); err != nil {
		return err
	}
	if s.Service.Warm != nil {
		if err := s.warm(ctx, r); err != nil {
			return err
		}
	}
	for int(s.arriving.Load()) >= arrivingPerTurn*s.MaxOpening && ctx.Err() == nil { // the owner keeps serving meanwhile
		task.Sleep(ctx, watchDelay)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	defer s.crashes.HoldOpening()() // now, so that its commit is not part of the pause
	if ctx.Err() != nil {
		return ctx.Err()
	}
	s.Mu.Lock()
	a.ready = true
	s.transition(r, Acquiring)
	s.Mu.Unlock()
	ticket, err := s.Holder.Acquire(ctx, s.keys.Move(r.name), task.Sign)
	if err != nil {
		return err
	}
	lease, err := s.Holder.Collect(ctx, s.keys.Tenant(r.name), moveRequestID(ticket.Epoch()), s.policy.leaseOptions())
	s.Work.Go(func() { s.Work.ReleaseAll([]*holder.Lease{ticket}) })
	if err != nil {
		return err
	}
	s.arriving.Add(1)
	defer s.arriving.Add(-1)
	return s.open(r, lease, bulk, nil)
}

// moveRequestID derives the request ID of a move from the epoch of its move key, which
// both replicas know.
func moveRequestID(ticket uint64) string { return fmt.Sprintf("move-%d", ticket) }

// warm calls Warm, and bars this replica from the tenant if that fails.
func (s *Tenants[T]) warm(ctx context.Context, r *record[T]) error {
	done, err := s.crashes.Begin(r.name, func(wait func()) { wait() })
	if err != nil {
		return err
	}
	if ctx.Err() != nil {
		done(false)
		return ctx.Err()
	}
	s.Mu.Lock()
	r.inWarm = true
	s.transition(r, Warming)
	s.Mu.Unlock()
	call := s.Work.Call("Warm", func() error {
		defer func() {
			s.Mu.Lock()
			defer s.Mu.Unlock()
			r.inWarm = false
			s.tidy(r)
		}()
		return cmp.Or(s.Service.Warm(ctx, r.name), ctx.Err())
	})
	returned := call.Wait(ctx, s.Work.Patience)
	done(true)
	switch {
	case !returned:
		s.bar(r.name, 0, call.Returned)
		return fmt.Errorf("the tenant's Warm has not returned, although its context was cancelled %v ago", s.Work.Patience)
	case errors.Is(ctx.Err(), context.Canceled):
		return ctx.Err() // the move is obsolete
	case call.Err != nil:
		s.bar(r.name, 0, nil)
		return fmt.Errorf("warm up: %w", call.Err)
	}
	return nil
}
