package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// Delete deletes a tenant of an [OnDemand] fleet. It holds new requests, waits
// for running ones, closes the tenant and calls Config.Erase under a new epoch.
// It calls neither Exists nor Open, so a damaged or unknown tenant can be deleted.
//
// After nil, the tenant's data is never read again. After an error it is whole
// or empty: call Delete again. A later request opens an empty tenant unless Open
// rejects the name, so remove the account first.
//
// Like [Fleet.Do], Delete returns an [*ElsewhereError] if another replica is
// responsible. The error matches [errors.ErrUnsupported] if the fleet is not
// on-demand, if Erase is nil, or if ctx belongs to a request of the same tenant.
func (f *Fleet[T]) Delete(ctx context.Context, tenant string) error {
	return f.delete(ctx, &query{tenant: tenant})
}

// A deletion receives the result of one attempt to delete a tenant.
type deletion chan error

// errNotErased says that an attempt ended before Erase, and can be repeated.
var errNotErased = errors.New("the tenant changed owner before Erase")

func (f *Fleet[T]) delete(ctx context.Context, q *query) error {
	if err := f.checkDelete(ctx, q.tenant); err != nil {
		return err
	}
	f.mu.Lock()
	f.countWaiting(q.tenant, waiters{deletes: 1})
	f.mu.Unlock()
	defer f.stopWaiting(q.tenant, waiters{deletes: -1})
	for {
		result, changed, err := f.startDelete(q.tenant)
		if err != nil {
			return err
		}
		if result != nil {
			if err := f.awaitDeletion(ctx, q.tenant, result); !errors.Is(err, errNotErased) {
				return err
			}
		}
		if err := f.await(ctx, q, changed); err != nil {
			return err
		}
	}
}

// awaitDeletion returns the result of an attempt. If a request or Close hangs, it
// returns errNotErased, so that another replica can delete the tenant.
func (f *Fleet[T]) awaitDeletion(ctx context.Context, name string, result deletion) error {
	for {
		f.mu.Lock()
		p, changed := f.openTenants[name], f.nextChange(name)
		hangs := p != nil && p.deletion == result && p.abandoned
		f.mu.Unlock()
		if hangs {
			return errNotErased
		}
		select {
		case err := <-result:
			return err
		case <-changed:
		case <-ctx.Done():
			return &tenure.UnavailableError{Key: f.keys.Tenant(name), MaybeApplied: true, Reason: "the deletion has not finished", Err: ctx.Err()}
		}
	}
}

func (f *Fleet[T]) checkDelete(ctx context.Context, name string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	var problem string
	switch {
	case !f.table.OnDemand:
		problem = "the fleet does not use fleet.OnDemand; switch to it, or remove the tenant from the list and erase its data once it is retired"
	case f.holder != nil && f.cfg.Erase == nil:
		problem = "Config.Erase is not set"
	case !state.IsTenant(name):
		return noTenant(name)
	case ctx.Value(inside{name}) != nil:
		problem = "a request of the same tenant would wait for itself; call Delete outside Do and Handle"
	case ctx.Err() != nil:
		return &tenure.UnavailableError{Key: f.keys.Tenant(name), Reason: "nothing was done", Err: ctx.Err()}
	default:
		return nil
	}
	return fmt.Errorf("delete tenant %.64q: %w: %s", name, errors.ErrUnsupported, problem)
}

// startDelete starts an attempt if this replica is responsible and the tenant is
// not in transition. changed is closed when another attempt may succeed.
func (f *Fleet[T]) startDelete(name string) (result deletion, changed <-chan struct{}, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if p := f.openTenants[name]; p != nil && !p.parting && p.lease.AssertHeld() == nil {
		p.deletion = make(deletion, 1)
		f.giveUp(p, nil)
		return p.deletion, f.nextChange(name), nil
	}
	mine, err := f.responsible(name, f.eraser)
	if err != nil {
		return nil, nil, err
	}
	if mine && f.canTake(name) {
		attempt := make(deletion, 1)
		result = attempt
		f.startTaking(name, false, func(ctx context.Context, _ *taking) error {
			lease, err := f.acquireSleeping(ctx, name)
			return f.finishDelete(name, attempt, lease, err)
		})
	}
	return result, f.nextChange(name), nil
}

// eraser chooses the replica that deletes a tenant without an owner. A barred one
// is the last resort, because the tenant may hang there. The caller holds the lock.
func (f *Fleet[T]) eraser(name string) *state.Peer {
	return cmp.Or(f.table.Nominee(name), f.table.Eraser(name))
}

// finishDelete erases a closed tenant, unless err says why it has no new lease.
func (f *Fleet[T]) finishDelete(name string, result deletion, lease *holder.Lease, err error) error {
	f.mu.Lock()
	wanted := f.waiting[name].deletes > 0
	f.mu.Unlock()
	var refused *refusal
	switch {
	case errors.As(err, &refused):
		result <- f.refused(name, refused)
	case err != nil:
		result <- errNotErased
	case !wanted:
		// The caller may have repeated the deletion elsewhere and reused the name.
		// This epoch is newer than that data, so no seal would stop Erase.
		err = f.release(name, lease)
	default:
		erased := f.erase(name, lease)
		err = f.release(name, lease)
		result <- erased
	}
	return err
}

// erase calls Erase between two checks of the lease.
func (f *Fleet[T]) erase(name string, lease *holder.Lease) error {
	ctx, cancel := context.WithTimeout(lease.Context(), f.cfg.OpenTimeout)
	defer cancel()
	defer context.AfterFunc(f.life, cancel)()
	var err error
	_, hangs := f.work.Attend(ctx, func() {
		_, err = task.Guard("Erase", func() (none struct{}, err error) {
			return none, lease.Do(ctx, func(ctx context.Context) error { return f.cfg.Erase(ctx, name, lease) })
		})
	})
	switch {
	case hangs || err != nil && ctx.Err() != nil:
		return &tenure.UnavailableError{Key: lease.Key(), MaybeApplied: true, Reason: "Erase was interrupted; repeat the deletion", Err: context.Cause(ctx)}
	case err != nil:
		return fmt.Errorf("erase tenant %.64q: %w", name, err)
	}
	f.metrics.Deleted()
	f.mu.Lock()
	s := f.table.Suspicion(name)
	f.mu.Unlock()
	_ = s.Clear(ctx, f.cfg.Cluster, f.cfg.Name) // otherwise its quarantine runs out
	return nil
}
