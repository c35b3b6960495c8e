package task

import (
	"context"
	"sync/atomic"
	"time"
)

// A Lull tells a replica that is leaving when requests have ceased. A request that meets
// a closing connection fails, and its sender cannot know whether it ran.
type Lull struct{ requests atomic.Uint64 }

// Interrupt records a request.
func (l *Lull) Interrupt() { l.requests.Add(1) }

// Await returns after an interval without a request, after ten intervals, or when ctx is
// cancelled. Several goroutines may wait at once.
func (l *Lull) Await(ctx context.Context, interval time.Duration) {
	for range 10 {
		seen := l.requests.Load()
		Sleep(ctx, interval)
		if ctx.Err() != nil || l.requests.Load() == seen {
			return
		}
	}
}
