package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/state"
)

// A deletion receives the result of one attempt to delete a tenant.
type deletion chan error

// errNotErased says that an attempt ended before Erase, and can be repeated.
var errNotErased = errors.New("the tenant changed owner before Erase")

// Delete implements fleet.Fleet.Delete.
func (s *Tenants[T]) Delete(ctx context.Context, q *Query) error {
	if err := s.checkDelete(ctx, q.Tenant); err != nil {
		return err
	}
	s.Mu.Lock()
	r := s.record(q.Tenant)
	r.waiters.deletes++
	s.Mu.Unlock()
	defer func() {
		s.Mu.Lock()
		defer s.Mu.Unlock()
		r.waiters.deletes--
		s.notify(r)
	}()
	for {
		result, changed, err := s.startDelete(r)
		if err != nil {
			return err
		}
		if result != nil {
			if err := s.awaitDeletion(ctx, r, result); !errors.Is(err, errNotErased) {
				return err
			}
		}
		if err := s.await(ctx, q, changed); err != nil {
			return err
		}
	}
}

func (s *Tenants[T]) checkDelete(ctx context.Context, name string) error {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	var problem string
	switch {
	case !s.Table.OnDemand:
		problem = "the fleet does not use fleet.OnDemand; switch to it, or remove the tenant from the list and erase its data once it is retired"
	case s.Holder != nil && s.Service.Erase == nil:
		problem = "Config.Erase is not set"
	case !state.IsTenant(name):
		return noTenant(name)
	case ctx.Value(inside{name}) != nil:
		problem = "a request of the same tenant would wait for itself; call Delete outside Do and Handle"
	case ctx.Err() != nil:
		return &tenure.UnavailableError{Key: s.keys.Tenant(name), Reason: "nothing was done", Err: ctx.Err()}
	default:
		return nil
	}
	return fmt.Errorf("delete tenant %.64q: %w: %s", name, errors.ErrUnsupported, problem)
}

// startDelete starts an attempt if this replica is responsible and the tenant is
// not in transition. changed is closed when another attempt may succeed.
func (s *Tenants[T]) startDelete(r *record[T]) (result deletion, changed <-chan struct{}, err error) {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	if p := r.tenancy; r.phase == Serving && p.lease.AssertHeld() == nil {
		p.deletion = make(deletion, 1)
		s.close(r, Delete)
		return p.deletion, s.NextChange(r.name), nil
	}
	mine, err := s.responsible(r.name, s.eraser)
	if err != nil {
		return nil, nil, err
	}
	if mine && s.canTake(r.name) {
		erased := make(deletion, 1)
		result = erased
		s.start(r.name, false, func(ctx context.Context, r *record[T], _ *attempt) error {
			lease, err := s.acquireSleeping(ctx, r, s.ownerOverdue(r.name))
			return s.finishDelete(r, erased, lease, err)
		})
	}
	return result, s.NextChange(r.name), nil
}

// eraser chooses the replica that deletes a tenant without an owner. A barred one
// is the last resort, because the tenant may hang there. The caller holds the lock.
func (s *Tenants[T]) eraser(name string) *state.Peer {
	return cmp.Or(s.Table.Nominee(name), s.Table.Eraser(name))
}

// awaitDeletion returns the result of an attempt. If a request or Close hangs, it
// returns errNotErased, so that another replica can delete the tenant.
func (s *Tenants[T]) awaitDeletion(ctx context.Context, r *record[T], result deletion) error {
	for {
		s.Mu.Lock()
		stuck, changed := r.phase == Stuck && r.tenancy.deletion == result, s.NextChange(r.name)
		s.Mu.Unlock()
		if stuck {
			return errNotErased
		}
		select {
		case err := <-result:
			return err
		case <-changed:
		case <-ctx.Done():
			return &tenure.UnavailableError{Key: s.keys.Tenant(r.name), MaybeApplied: true, Reason: "the deletion has not finished", Err: ctx.Err()}
		}
	}
}

// finishDelete erases a closed tenant, unless err says why it has no new lease.
func (s *Tenants[T]) finishDelete(r *record[T], result deletion, lease *holder.Lease, err error) error {
	s.Mu.Lock()
	wanted := r.waiters.deletes > 0
	s.Mu.Unlock()
	var refused *refusal
	switch {
	case errors.As(err, &refused):
		result <- s.refused(r.name, refused)
	case err != nil:
		result <- errNotErased
	case !wanted:
		// The caller may have repeated the deletion elsewhere and reused the name.
		// This epoch is newer than that data, so no seal would stop Erase.
		err = s.release(r, lease)
	default:
		s.enterPhase(r, Erasing)
		erased := s.erase(r.name, lease)
		err = s.release(r, lease)
		result <- erased
	}
	return err
}

// erase calls Erase between two checks of the lease.
func (s *Tenants[T]) erase(name string, lease *holder.Lease) error {
	ctx, cancel := context.WithTimeout(lease.Context(), s.OpenTimeout)
	defer cancel()
	defer context.AfterFunc(s.Work.Life, cancel)()
	call := s.Work.Call("Erase", func() error {
		return lease.Do(ctx, func(ctx context.Context) error { return s.Service.Erase(ctx, name, lease) })
	})
	switch {
	case !call.Wait(ctx, s.Work.Patience) || call.Err != nil && ctx.Err() != nil:
		return &tenure.UnavailableError{Key: lease.Key(), MaybeApplied: true, Reason: "Erase was interrupted; repeat the deletion", Err: context.Cause(ctx)}
	case call.Err != nil:
		return fmt.Errorf("erase tenant %.64q: %w", name, call.Err)
	}
	if err := s.dropAlarms(ctx, name, lease); err != nil { // a wake could create the tenant again
		return &tenure.UnavailableError{Key: lease.Key(), MaybeApplied: true, Reason: "the tenant's alarms were not removed; repeat the deletion", Err: err}
	}
	s.Metrics.Deleted()
	s.Mu.Lock()
	evidence := s.Table.Suspicion(name)
	s.Mu.Unlock()
	_ = evidence.Clear(ctx, s.Store, string(s.keys)) // otherwise its quarantine runs out
	return nil
}
