package seats

import (
	"context"
	"sync"
	"time"
)

const (
	// restTick replaces tick while a spare has nothing to do.
	restTick = time.Second
	// restAfter is how long the loops keep ticking after an event, to react to each other.
	restAfter = 3 * time.Second
)

// A rhythm decides when the loops take their next step. While a spare has nothing to do, the loops rest: they
// step only every restTick. After stir reports an event, they step at the next tick, so resting does not delay
// their reaction.
type rhythm struct {
	idle func() bool // idle reports whether only an event can give the replica work within restTick.

	mu      sync.Mutex
	stirred time.Time
	events  chan struct{} // closed by the next stir
}

// stir reports an event. It does not block.
func (r *rhythm) stir() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stirred = time.Now()
	close(r.events)
	r.events = make(chan struct{})
}

// await waits until a loop's next step is due. A resting loop waits at most until the tick nearest to limit.
func (r *rhythm) await(ctx context.Context, limit time.Time) {
	r.mu.Lock()
	stirred, events := r.stirred, r.events
	r.mu.Unlock()
	rest := min(untilNext(restTick), time.Until(limit.Round(tick)))
	if rest > tick && time.Since(stirred) >= restAfter && r.idle() {
		select {
		case <-time.After(rest):
			return
		case <-events:
		case <-ctx.Done():
		}
	}
	sleep(ctx, untilNext(tick))
}

// untilNext returns the time until the next multiple of period, so that all loops share one wakeup.
func untilNext(period time.Duration) time.Duration {
	return time.Until(time.Now().Truncate(period).Add(period))
}
