package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// noteGrant sees to a tenure that this replica has and does not serve: the planner
// acquired it for this replica, or its owner released it to this one when it had
// stopped to wait for that. It is called with the lock held.
func (f *Fleet[T]) noteGrant(t *state.Tenant) {
	switch {
	case t.Epoch <= t.Over:
	case f.demand == nil && f.table.Vacates(t.Owner) == "" && !t.Retired && !slices.Contains(t.Barred, t.Owner):
		f.granted = append(f.granted, tenure.Tenure{Key: f.keys.Tenant(t.Name), Epoch: t.Epoch})
	default:
		f.giveBack(t)
	}
}

// adopt takes over what was granted to this replica, all at once. What can't be had is
// given back. It is called with the lock held, and doesn't wait.
func (f *Fleet[T]) adopt() {
	tenures, names, takings := []tenure.Tenure(nil), []string(nil), []*taking(nil)
	for _, t := range f.granted {
		if name := strings.TrimPrefix(t.Key, f.keys.Tenant("")); f.taking[name] == nil && f.openTenants[name] == nil && f.life.Err() == nil {
			f.taking[name] = &taking{planned: true, cancel: func() {}}
			tenures, names, takings = append(tenures, t), append(names, name), append(takings, f.taking[name])
		}
	}
	if f.granted = nil; len(tenures) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(f.life, f.cfg.TTL)
	f.work.Go(func() {
		defer cancel()
		for i, got := range f.holder.Adopt(ctx, tenures, f.leaseOptions()) {
			if got.Err == nil {
				f.openers.Go(func() { f.finish(names[i], takings[i], f.open(names[i], got.Lease)) })
				continue
			}
			f.taken(names[i], takings[i])
			f.mu.Lock()
			if t := f.table.Tenant(names[i]); t.Epoch == tenures[i].Epoch && f.taking[t.Name] == nil && f.openTenants[t.Name] == nil && f.life.Err() == nil {
				f.giveBack(t)
			}
			f.mu.Unlock()
		}
	})
}

// giveBack releases a tenure that this replica has and will not serve. It is called
// with the lock held, and doesn't wait.
func (f *Fleet[T]) giveBack(t *state.Tenant) {
	ending := tenure.Ending{Key: f.keys.Tenant(t.Name), Epoch: t.Epoch}
	if _, held := f.holder.Lookup(ending.Key); held {
		return // only its lease may end it, which closes the gate first
	}
	back := &taking{planned: true, cancel: func() {}}
	f.taking[t.Name] = back
	f.expiring[t.Name] = time.Now().Add(f.cfg.TTL)
	f.work.Go(func() {
		f.insist(func(ctx context.Context) error {
			return f.cfg.Cluster.Release(ctx, tenure.ReleaseRequest{Owner: f.me, Endings: []tenure.Ending{ending}})[0].Err
		})
		f.taken(t.Name, back)
		f.mu.Lock()
		defer f.mu.Unlock()
		t := f.table.Tenant(t.Name)
		t.Ended(ending.Epoch)
		f.reconcile(t)
		f.adopt()
	})
}

// taken ends a taking.
func (f *Fleet[T]) taken(name string, t *taking) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.taking[name] == t {
		delete(f.taking, name)
		delete(f.expiring, name)
	}
	f.freeSlot(name)
	f.changed(name)
	if f.table.HasOrphans() {
		f.wake()
	}
}

// A taking is a tenant that this replica is about to own.
type taking struct {
	planned bool
	epoch   uint64   // of the tenure before
	ready   bool     // its owner is about to give it, or has, whether the table knows that or not
	vain    bool     // it was cancelled
	full    bool     // it waits for a slot
	refusal *refusal // why it failed, if waiting requests are to fail too
	cancel  context.CancelFunc
}

// take makes this replica the owner of a tenant and opens it. It is called with
// the lock held, and doesn't wait.
func (f *Fleet[T]) take(name string, planned bool) {
	if f.canTake(name) {
		f.startTaking(name, planned, func(ctx context.Context, t *taking) error { return f.acquire(ctx, name, t) })
	}
}

// inUse reports whether a tenant is open or being taken. The caller holds the lock.
func (f *Fleet[T]) inUse(name string) bool {
	return f.taking[name] != nil || f.openTenants[name] != nil
}

func (f *Fleet[T]) canTake(name string) bool {
	return !f.inUse(name) && !f.warming[name] && f.life.Err() == nil
}

var errNotHandedOver = errors.New("the tenant's owner did not hand it over")

// startTaking runs an attempt to acquire a tenant. The caller holds the lock.
func (f *Fleet[T]) startTaking(name string, planned bool, attempt func(context.Context, *taking) error) {
	ctx, cancel := context.WithTimeoutCause(f.life, f.cfg.moveTime(), errNotHandedOver)
	t := &taking{planned: planned, cancel: cancel}
	if known := f.table.Lookup(name); known != nil {
		t.epoch = known.Epoch
	}
	f.taking[name] = t
	f.work.Go(func() {
		defer cancel()
		f.finish(name, t, attempt(ctx, t))
	})
}

// finish ends a taking: the tenant is here, or err says why not.
func (f *Fleet[T]) finish(name string, t *taking, err error) {
	if refused := (*refusal)(nil); errors.As(err, &refused) {
		f.mu.Lock()
		t.refusal = refused
		f.mu.Unlock()
		if errors.Is(err, ErrNoTenant) {
			err = nil // clients choose these names, so they are not logged
		}
	}
	f.taken(name, t)
	f.mu.Lock()
	if n := f.table.Lookup(name); n != nil && t.vain { // meanwhile the tenant may have been given to this replica, or have fallen to it
		n.Offer(nil, time.Time{})
		f.reconcile(n)
		f.adopt()
	}
	f.mu.Unlock()
	if err != nil && !errors.Is(err, tenure.ErrHeld) && !errors.Is(err, context.Canceled) {
		f.tenantLog.Log(hclog.Warn, "failed to take a tenant", name, err)
	}
}

// maxArriving is how many moved tenants may wait for or be in Open before further moves pause.
const maxArriving = 3 * mostOpening

// acquire gets the tenant's lease: from its owner, who gives it when it sees
// that this replica is ready, or in the queue after one who is gone.
func (f *Fleet[T]) acquire(ctx context.Context, name string, t *taking) error {
	key := f.keys.Tenant(name)
	if !t.planned && f.demand != nil {
		return f.wakeTenant(ctx, name, t)
	}
	if !t.planned {
		lease, err := f.holder.AcquireWait(ctx, key, f.leaseOptions())
		if err != nil {
			return err
		}
		return f.open(name, lease)
	}
	if f.demand != nil {
		proposed := func() bool {
			to, _ := f.table.Tenant(name).Proposed()
			return f.isMe(to)
		}
		if err := f.reserve(ctx, name, t, proposed); err != nil {
			return err
		}
	}
	if f.cfg.Warm != nil {
		if err := f.warm(ctx, name); err != nil {
			return err
		}
	}
	for f.arriving.Load() >= maxArriving { // the owner keeps serving meanwhile
		if task.Sleep(ctx, collect); ctx.Err() != nil {
			return ctx.Err()
		}
	}
	endOpening := f.beginOpening() // now, so that its commit is not part of the pause
	defer endOpening()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	f.mu.Lock()
	t.ready = true
	f.mu.Unlock()
	ticket, err := f.holder.Acquire(ctx, f.keys.Move(name), task.Sign)
	if err != nil {
		return err
	}
	lease, err := f.holder.Collect(ctx, key, requestID(ticket.Epoch()), f.leaseOptions())
	f.work.Go(func() { f.work.ReleaseAll([]*holder.Lease{ticket}) })
	if err != nil {
		return err
	}
	f.arriving.Add(1)
	defer f.arriving.Add(-1)
	return f.open(name, lease)
}

// warm calls Warm, and bars this replica from the tenant if that fails.
func (f *Fleet[T]) warm(ctx context.Context, name string) error {
	done, err := f.watchForCrash(name, func() {})
	if err != nil {
		return err
	}
	if ctx.Err() != nil {
		done(false)
		return ctx.Err()
	}
	f.setWarming(name, true)
	returned, hangs := f.work.Attend(ctx, func() {
		defer f.setWarming(name, false)
		_, err = task.Guard("Warm", func() (none struct{}, err error) { return none, cmp.Or(f.cfg.Warm(ctx, name), ctx.Err()) })
	})
	done(true)
	if hangs {
		f.bar(name, 0, returned)
		return fmt.Errorf("the tenant's Warm has not returned, although its context was cancelled %v ago", f.cfg.Patience)
	}
	if errors.Is(ctx.Err(), context.Canceled) {
		return ctx.Err() // it is not to come here any more
	}
	if err != nil {
		f.bar(name, 0, nil)
		return fmt.Errorf("warm up: %w", err)
	}
	return nil
}
