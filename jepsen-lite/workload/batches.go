package workload

import (
	"context"
	"math/rand/v2"

	"example.com/tenure/holder"
	"example.com/tenure/jepsen-lite/plan"
)

// In each round, a replica tries to acquire some of the other replicas' keys, and releases some
// of its own.
const (
	mostGuests = 8
	mostEnded  = 3
)

// A batcher holds a share of many keys, which its holder renews in batches. It also tries to
// acquire a few keys of other replicas. A key that it loses or releases must not affect the
// other keys of the same batch.
type batcher struct {
	*Process
	keys   []string
	mine   func(i int) bool // whether the i-th key belongs to this replica
	rng    *rand.Rand
	leases map[string]*holder.Lease
}

// batch makes the process hold its share of the keys that are held in batches.
func (p *Process) batch() {
	b := &batcher{Process: p, keys: p.cfg.Plan.KeysOf(plan.Batches), rng: p.rng("batches"), leases: make(map[string]*holder.Lease)}
	b.mine = func(i int) bool { return plan.ReplicaName(i%p.cfg.Plan.Replicas) == p.cfg.Name }
	p.work.Go(b.run)
}

func (b *batcher) run() {
	for b.sleep(between(b.rng, b.ttl()/8, b.ttl()/2)) {
		b.drop()
		b.acquire(b.missing())
		b.look()
		b.end()
	}
}

// drop removes the leases that are no longer valid.
func (b *batcher) drop() {
	for key, l := range b.leases {
		if l.Err() != nil {
			delete(b.leases, key)
		}
	}
}

// missing returns the keys of its share that it does not hold, and a few adjacent keys of other
// replicas.
func (b *batcher) missing() []string {
	var keys []string
	first := b.rng.IntN(len(b.keys))
	for i, key := range b.keys {
		guest := (i-first+len(b.keys))%len(b.keys) < mostGuests
		if (guest || b.mine(i)) && b.leases[key] == nil {
			keys = append(keys, key)
		}
	}
	return keys
}

// acquire asks for keys, all in one batch.
func (b *batcher) acquire(keys []string) {
	ctx, cancel := context.WithTimeout(b.ctx, b.ttl())
	defer cancel()
	for _, a := range b.holder.AcquireMany(ctx, keys) {
		if a.Err == nil {
			b.leases[a.Key] = a.Lease
		}
	}
}

// look checks the gates, and records a few of the results. Without these checks, the holder
// would give up a lease that has resumed.
func (b *batcher) look() {
	for _, key := range b.keys {
		l := b.leases[key]
		if l == nil {
			continue
		}
		before := b.glance()
		if l.AssertHeld() == nil && b.rng.IntN(20) == 0 {
			b.gate(l, 0, 0, before)
		}
	}
}

// end releases a few leases, and forgets the copies of some of them.
func (b *batcher) end() {
	ctx, cancel := context.WithTimeout(b.ctx, b.ttl())
	defer cancel()
	for range b.rng.IntN(mostEnded + 1) {
		l := b.leases[b.keys[b.rng.IntN(len(b.keys))]]
		if l == nil {
			continue
		}
		if b.rng.IntN(3) == 0 {
			_, _ = l.Forget(ctx) // the history records the result
		}
		if err := l.Release(ctx); err != nil {
			b.note(l.Key(), err)
		}
	}
}
