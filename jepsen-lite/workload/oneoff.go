package workload

import (
	"context"
	"math/rand/v2"
	"time"

	"example.com/tenure/holder"
	"example.com/tenure/jepsen-lite/plan"
)

// A locker briefly holds one key after another, as package lock does. Each record is removed at
// the end of its tenure, even if the process dies without a release.
type locker struct {
	*Process
	rng *rand.Rand
}

// lock makes the process lock keys, several at a time.
func (p *Process) lock() {
	for _, purpose := range []string{"lock", "another lock"} {
		l := &locker{p, p.rng(purpose)}
		p.work.Go(func() {
			keys := p.cfg.Plan.KeysOf(plan.OneOff)
			for i := 0; l.sleep(between(l.rng, time.Millisecond, 50*time.Millisecond)); i++ {
				if i%len(keys) == 0 {
					l.rng.Shuffle(len(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
				}
				l.once(keys[i%len(keys)])
			}
		})
	}
}

func (l *locker) once(key string) {
	ctx, cancel := context.WithTimeout(l.ctx, between(l.rng, time.Millisecond, 2*l.ttl()))
	defer cancel()
	acquire := l.holder.Acquire
	if l.rng.IntN(2) == 0 {
		acquire = l.holder.AcquireWait
	}
	lease, err := acquire(ctx, key, holder.OneOff, holder.Presence)
	if err != nil {
		return
	}
	for range l.rng.IntN(5) {
		if before := l.glance(); lease.AssertHeld() == nil {
			l.gate(lease, 0, 0, before)
		}
		if !l.sleep(between(l.rng, time.Millisecond, l.ttl()/20)) {
			break
		}
	}
	if err := lease.Release(l.ctx); err != nil && l.ctx.Err() == nil {
		l.note(key, err)
	}
}
