package local

import (
	"context"
	"errors"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/task"
	"example.com/tenure/internal/tenanterr"
)

// DemandOptions are the options of an on-demand replica's leases.
const DemandOptions = holder.Presence | holder.Unrecorded

const (
	// maxChecking limits the concurrent calls of Exists.
	maxChecking = 64
	// evictAfter is how long a tenant must have been idle to lose its slot.
	evictAfter = time.Second
	// activeFor is how long after its last request a tenant counts as active. Drain
	// moves only active tenants.
	activeFor = time.Minute
	// slotCheck is how often a full replica looks for a tenant to evict.
	slotCheck = 50 * time.Millisecond
	// countsEvery is how often a replica publishes changed counts.
	countsEvery = 10 * time.Second
)

// A Demand is a valid fleet.Demand.
type Demand struct {
	Idle    time.Duration
	MaxOpen int
	Exists  func(ctx context.Context, tenant string) (bool, error)
}

// onDemand opens a tenant for a request, and closes it when it is idle or another
// tenant needs its slot.
type onDemand[T any] struct {
	Demand
	s        *Tenants[T]
	checking chan struct{} // one token per running call of Exists
	filled   chan struct{} // holds a token if full was set

	// The lock guards the rest.
	slots     slots
	full      bool // a tenant found no slot, and none has become available since
	evictions uint64
}

func newOnDemand[T any](s *Tenants[T]) *onDemand[T] {
	return &onDemand[T]{
		Demand: *s.Demand, s: s, checking: make(chan struct{}, maxChecking), filled: make(chan struct{}, 1),
		slots: slots{limit: s.Demand.MaxOpen, taken: make(map[string]*slot)},
	}
}

func (*onDemand[T]) permanent() bool             { return false }
func (*onDemand[T]) leaseOptions() holder.Option { return DemandOptions }
func (*onDemand[T]) rejected(string) bool        { return true }
func (*onDemand[T]) revive(string) bool          { return false }
func (d *onDemand[T]) left(name string)          { d.slots.free(name) }

func (d *onDemand[T]) start() {
	d.s.Work.Go(d.publishCapacity)
	d.s.crashes.HoldOpening() // for the replica's whole life, so that a wake costs one commit
}

// claim wakes a sleeping tenant for the requests that wait for it.
func (d *onDemand[T]) claim(ctx context.Context, r *record[T], a *attempt) error {
	s := d.s
	if err := d.checkExists(ctx, r.name); err != nil {
		return err
	}
	wanted := func() bool {
		return r.waiters.requests > 0 && r.waiters.deletes == 0 && s.isMe(s.Table.Nominee(r.name))
	}
	if err := d.awaitSlot(ctx, r, a, wanted); err != nil {
		return err
	}
	lease, err := s.acquireSleeping(ctx, r)
	if err != nil {
		return err
	}
	if err = s.open(r, lease); err == nil {
		s.Metrics.Woke()
	}
	return err
}

func (d *onDemand[T]) reserve(ctx context.Context, r *record[T], a *attempt) error {
	return d.awaitSlot(ctx, r, a, func() bool {
		to, _ := d.s.Table.Tenant(r.name).Proposed()
		return d.s.isMe(to)
	})
}

// checkExists returns a refusal unless Exists accepts the name.
func (d *onDemand[T]) checkExists(attempt context.Context, name string) error {
	if d.Exists == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(attempt, d.s.Work.Patience)
	defer cancel()
	err := context.DeadlineExceeded
	select {
	case d.checking <- struct{}{}:
		call := d.s.Work.Call("Exists", func() error {
			defer func() { <-d.checking }()
			exists, err := d.Exists(ctx, name)
			if err == nil && !exists {
				return tenanterr.ErrNoTenant
			}
			return err
		})
		if call.Wait(ctx, 0) {
			err = call.Err
		}
	case <-ctx.Done():
	}
	if err == nil || attempt.Err() != nil {
		return attempt.Err()
	}
	return &refusal{"Exists failed", err}
}

// acquireSleeping acquires the lease of a tenant that no replica serves. It
// queues only behind an owner that is overdue or cannot serve the tenant.
func (s *Tenants[T]) acquireSleeping(ctx context.Context, r *record[T]) (*holder.Lease, error) {
	acquire := s.Holder.Acquire
	s.Mu.Lock()
	if t := s.Table.Lookup(r.name); t != nil && t.Owner != nil && !t.Served() {
		acquire = s.Holder.AcquireWait
	}
	s.transition(r, Acquiring)
	s.Mu.Unlock()
	lease, err := acquire(ctx, s.keys.Tenant(r.name), s.policy.leaseOptions())
	switch {
	case errors.Is(err, tenure.ErrHeld):
		task.Sleep(ctx, watchDelay) // the watch is about to name the winner
	case err != nil && !errors.Is(ctx.Err(), context.Canceled):
		err = &refusal{"the tenant's lease could not be acquired", err}
	}
	return lease, err
}

// idleFor returns how long no request has used or waited for a tenant. The
// caller holds the lock, under which requests also enter.
func (r *record[T]) idleFor() time.Duration {
	if r.phase != Serving || r.waiters.requests > 0 {
		return 0
	}
	last, busy := r.tenancy.requests.activity()
	if busy {
		return 0
	}
	return time.Since(last)
}

// opened starts the tenant's idle timer.
func (d *onDemand[T]) opened(r *record[T]) {
	s, p := d.s, r.tenancy
	p.slot, p.requests.used = d.slots.taken[r.name], time.Now()
	p.idle = time.AfterFunc(d.Idle, func() {
		s.Mu.Lock()
		defer s.Mu.Unlock()
		if r.tenancy != p {
			return
		}
		if left := d.Idle - r.idleFor(); left > 0 {
			p.idle.Reset(left)
			return
		}
		s.Metrics.Evicted("idle")
		s.close(r, Idle)
	})
}

// awaitSlot takes a slot for a tenant, and evicts another tenant if necessary. It
// waits for as long as wanted, which it calls with the lock held, returns true.
func (d *onDemand[T]) awaitSlot(ctx context.Context, r *record[T], a *attempt, wanted func() bool) error {
	s := d.s
	s.Mu.Lock()
	defer s.Mu.Unlock()
	slot := d.slots.request(r.name)
	defer d.slots.withdraw(slot)
	var victimOver <-chan struct{}
	var evicted time.Time
	for d.slots.taken[r.name] == nil {
		if ctx.Err() != nil || !wanted() {
			return context.Canceled
		}
		a.full = true
		// Pick the next victim if the last one has reopened or is slow to close.
		if victimOver == nil || isClosed(victimOver) || time.Since(evicted) >= evictAfter {
			victimOver, evicted = d.evict(), time.Now()
		}
		changed := s.NextChange(r.name)
		s.Mu.Unlock()
		select {
		case <-slot.granted:
		case <-changed:
		case <-time.After(slotCheck):
		}
		s.Mu.Lock()
	}
	a.full = false
	return nil
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// victim returns the least recently used tenant that has been idle for age, or nil.
// The caller holds the lock.
func (d *onDemand[T]) victim(age time.Duration) *record[T] {
	return d.s.records[d.slots.victim(age, func(name string) bool { return d.s.lookup(name).idleFor() >= age })]
}

// evict starts to close a tenant, and returns its over channel. If no tenant is idle,
// it declares the replica full and returns nil. The caller holds the lock.
func (d *onDemand[T]) evict() <-chan struct{} {
	victim := d.victim(evictAfter)
	if victim == nil {
		if !d.full {
			d.full = true
			task.Signal(d.filled)
		}
		return nil
	}
	d.evictions++
	d.s.Metrics.Evicted("capacity")
	d.s.close(victim, Evicted)
	return victim.tenancy.over
}

// publishCapacity reports to the fleet whether this replica is full, and its counts.
func (d *onDemand[T]) publishCapacity() {
	s := d.s
	tick := time.NewTicker(countsEvery)
	defer tick.Stop()
	var signs task.Signs
	var recheck <-chan time.Time
	var counts []string
	for {
		count := false
		select {
		case <-tick.C:
			count = true
		case <-d.filled:
		case <-recheck:
		case <-s.Work.Life.Done():
			return
		}
		s.Mu.Lock()
		if count && d.evictions+s.refusals > 0 {
			counts = []string{s.keys.Counts(s.Me, d.evictions, s.refusals)}
		}
		keys := slices.Clone(counts)
		if d.full = d.full && !d.slots.available() && d.victim(evictAfter) == nil; d.full {
			keys, recheck = append(keys, s.keys.Full(s.Me)), time.After(2*slotCheck)
		}
		s.Mu.Unlock()
		signs.Set(s.Work.Life, s.Work, s.Holder, keys)
	}
}
