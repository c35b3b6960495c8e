package fleet

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/task"
)

// A Demand configures [OnDemand].
type Demand struct {
	// Idle is how long a tenant stays open without a request. A running request or
	// stream counts as activity; background work counts only inside [Fleet.Do].
	// 0 is DefaultIdle. The minimum is 1 ms.
	Idle time.Duration
	// MaxOpen limits the tenants of each replica, including those that are opening
	// or closing. At the limit, the least recently used tenant that has been idle
	// for a second is closed. 0 is DefaultMaxOpen.
	MaxOpen int
	// Exists, if set, rejects unknown names before any lease is acquired. It only
	// filters: Open decides, by returning [ErrNoTenant]. A replica runs up to 64
	// calls concurrently, and cancels each after Patience.
	Exists func(ctx context.Context, tenant string) (bool, error)
}

// Defaults of a [Demand].
const (
	DefaultIdle    = 5 * time.Minute
	DefaultMaxOpen = 10_000
)

// ErrFull says that every replica has MaxOpen busy tenants. The request was not
// executed and is safe to retry. The error also matches [tenure.ErrUnavailable].
var ErrFull = errors.New("every replica has MaxOpen busy tenants; retry, raise MaxOpen or add replicas")

// OnDemand returns tenants that are opened by their first request and closed
// when idle. A sleeping tenant costs neither the cluster nor the replicas
// anything, and [Fleet.Delete] deletes a tenant.
//
// All replicas of the fleet must use OnDemand, and the lease cluster must be
// finalized. A fleet cannot leave this mode.
func OnDemand(d Demand) Tenants {
	d.Idle, d.MaxOpen = cmp.Or(d.Idle, DefaultIdle), cmp.Or(d.MaxOpen, DefaultMaxOpen)
	return Tenants{demand: &d}
}

// A demand is a replica's state in on-demand mode. The fleet's lock guards it.
type demand struct {
	Demand
	checking            chan struct{} // one token per running call of Exists
	filled              chan struct{} // holds a token if full was set
	slots               slots
	full                bool // a tenant found no slot, and none has become available since
	evictions, refusals uint64
}

// maxChecking limits the concurrent calls of Exists.
const maxChecking = 64

// newDemand returns nil for a fleet that is not on-demand.
func newDemand(d *Demand) (*demand, error) {
	switch {
	case d == nil:
		return nil, nil
	case d.Idle < time.Millisecond:
		return nil, &tenure.InvalidError{Field: "idle", Value: d.Idle.String(), Bound: "at least 1ms, or 0 for the default"}
	case d.MaxOpen < 1:
		return nil, &tenure.InvalidError{Field: "max_open", Value: strconv.Itoa(d.MaxOpen), Bound: "at least 1, or 0 for the default"}
	}
	return &demand{
		Demand: *d, checking: make(chan struct{}, maxChecking), filled: make(chan struct{}, 1),
		slots: slots{limit: d.MaxOpen, taken: make(map[string]*slot)},
	}, nil
}

// leaseOptions are the options of every tenant lease.
func (f *Fleet[T]) leaseOptions() holder.Option {
	if f.demand != nil {
		return holder.Presence | holder.Unrecorded
	}
	return holder.Presence
}

// wakeTenant opens a sleeping tenant for the requests that wait for it.
func (f *Fleet[T]) wakeTenant(ctx context.Context, name string, t *taking) error {
	if err := f.checkExists(ctx, name); err != nil {
		return err
	}
	wanted := func() bool {
		return f.waiting[name].requests > 0 && f.waiting[name].deletes == 0 && f.isMe(f.table.Nominee(name))
	}
	if err := f.reserve(ctx, name, t, wanted); err != nil {
		return err
	}
	lease, err := f.acquireSleeping(ctx, name)
	if err != nil {
		return err
	}
	if err = f.open(name, lease); err == nil {
		f.metrics.Woke()
	}
	return err
}

// checkExists returns a refusal unless Exists accepts the name.
func (f *Fleet[T]) checkExists(taking context.Context, name string) error {
	d := f.demand
	if d.Exists == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(taking, f.cfg.Patience)
	defer cancel()
	result := make(chan error, 1)
	select {
	case d.checking <- struct{}{}:
		f.work.Go(func() {
			defer func() { <-d.checking }()
			exists, err := task.Guard("Exists", func() (bool, error) { return d.Exists(ctx, name) })
			if err == nil && !exists {
				err = ErrNoTenant
			}
			result <- err
		})
	case <-ctx.Done():
	}
	var err error
	select {
	case err = <-result:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err == nil || taking.Err() != nil {
		return taking.Err()
	}
	return &refusal{"Exists failed", err}
}

// acquireSleeping acquires the lease of a tenant that no replica serves. It
// queues only behind an owner that is overdue or cannot serve the tenant.
func (f *Fleet[T]) acquireSleeping(ctx context.Context, name string) (*holder.Lease, error) {
	acquire := f.holder.Acquire
	f.mu.Lock()
	if t := f.table.Lookup(name); t != nil && t.Owner != nil && !t.Served() {
		acquire = f.holder.AcquireWait
	}
	f.mu.Unlock()
	lease, err := acquire(ctx, f.keys.Tenant(name), f.leaseOptions())
	switch {
	case errors.Is(err, tenure.ErrHeld):
		task.Sleep(ctx, collect) // the watch is about to name the winner
	case err != nil && !errors.Is(ctx.Err(), context.Canceled):
		err = &refusal{"the tenant's lease could not be acquired", err}
	}
	return lease, err
}
