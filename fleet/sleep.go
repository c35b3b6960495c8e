package fleet

import (
	"context"
	"slices"
	"time"

	"example.com/tenure/internal/fleet/task"
)

const (
	// evictAfter is how long a tenant must have been idle to lose its slot.
	evictAfter = time.Second
	// drainAfter is how long a tenant must have been idle for Drain to close it
	// instead of moving it.
	drainAfter = time.Minute
	// slotCheck is how often a full replica looks for a tenant to evict.
	slotCheck = 50 * time.Millisecond
	// countsEvery is how often a replica publishes changed counts.
	countsEvery = 10 * time.Second
)

// idleFor returns how long no request has used or waited for a tenant. The
// caller holds the lock, under which requests also enter.
func (f *Fleet[T]) idleFor(p *tenancy[T]) time.Duration {
	if p == nil || p.parting || f.waiting[p.tenant].requests > 0 {
		return 0
	}
	last, busy := p.requests.activity()
	if busy {
		return 0
	}
	return time.Since(last)
}

// sleepWhenIdle starts the idle timer of a tenant that was just opened. The caller holds the lock.
func (f *Fleet[T]) sleepWhenIdle(p *tenancy[T]) {
	p.slot, p.requests.used = f.demand.slots.taken[p.tenant], time.Now()
	p.idle = time.AfterFunc(f.demand.Idle, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.openTenants[p.tenant] != p || p.final {
			return
		}
		if left := f.demand.Idle - f.idleFor(p); left > 0 {
			p.idle.Reset(left)
			return
		}
		f.metrics.Evicted("idle")
		f.giveUp(p, nil)
	})
}

// sleepUnused closes the tenants that are not worth moving. It waits briefly for them,
// because once this replica leaves, the planner moves every tenant that it still holds.
func (f *Fleet[T]) sleepUnused(ctx context.Context) {
	var closing []<-chan struct{}
	f.mu.Lock()
	for _, p := range f.openTenants {
		if f.idleFor(p) >= drainAfter {
			f.giveUp(p, nil)
			closing = append(closing, p.over)
		}
	}
	f.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, f.cfg.Patience/5)
	defer cancel()
	for _, closed := range closing {
		select {
		case <-closed:
		case <-ctx.Done():
			return
		}
	}
}

// victim returns the tenant to evict, or nil. The caller holds the lock.
func (f *Fleet[T]) victim() *tenancy[T] {
	return f.openTenants[f.demand.slots.victim(evictAfter, func(name string) bool { return f.idleFor(f.openTenants[name]) >= evictAfter })]
}

// reserve takes a slot for a tenant, evicting another tenant if necessary. It
// waits for as long as wanted, which it calls with the lock held, returns true.
func (f *Fleet[T]) reserve(ctx context.Context, name string, t *taking, wanted func() bool) error {
	d := f.demand
	f.mu.Lock()
	defer f.mu.Unlock()
	r := d.slots.request(name)
	defer d.slots.withdraw(r)
	var victim *tenancy[T]
	var evicted time.Time
	for d.slots.taken[name] == nil {
		if ctx.Err() != nil || !wanted() {
			return context.Canceled
		}
		t.full = true
		// Pick the next victim if the last one has reopened or is slow to close.
		if victim == nil || f.openTenants[victim.tenant] != victim || time.Since(evicted) >= evictAfter {
			victim, evicted = f.evict(), time.Now()
		}
		changed := f.nextChange(name)
		f.mu.Unlock()
		select {
		case <-r.granted:
		case <-changed:
		case <-time.After(slotCheck):
		}
		f.mu.Lock()
	}
	t.full = false
	return nil
}

// evict starts to close the least recently used idle tenant. If there is none, it
// declares the replica full and returns nil. The caller holds the lock.
func (f *Fleet[T]) evict() *tenancy[T] {
	d, victim := f.demand, f.victim()
	if victim != nil {
		d.evictions++
		f.metrics.Evicted("capacity")
		f.giveUp(victim, nil)
	} else if !d.full {
		d.full = true
		signal(d.filled)
	}
	return victim
}

// freeSlot frees the slot of a tenant that is neither open nor opening. The caller holds the lock.
func (f *Fleet[T]) freeSlot(name string) {
	if f.demand != nil && !f.inUse(name) {
		f.demand.slots.free(name)
	}
}

// publishCapacity reports to the fleet whether this replica is full, and its counts.
func (f *Fleet[T]) publishCapacity() {
	d := f.demand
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
		case <-f.life.Done():
			return
		}
		f.mu.Lock()
		if count && d.evictions+d.refusals > 0 {
			counts = []string{f.keys.Counts(f.me, d.evictions, d.refusals)}
		}
		keys := slices.Clone(counts)
		if d.full = d.full && !d.slots.available() && f.victim() == nil; d.full {
			keys, recheck = append(keys, f.keys.Full(f.me)), time.After(2*slotCheck)
		}
		f.mu.Unlock()
		signs.Set(f.life, f.work, f.holder, keys)
	}
}
