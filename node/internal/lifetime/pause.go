package lifetime

import (
	"context"
	"time"
)

// Grid is the spacing of the instants at which a node's periodic checks run. Waking an
// idle process costs more than the checks, so they share their wakeups, also with the
// steps of package seats and with an idle leader's requests.
const Grid = 200 * time.Millisecond

// OnGrid returns the time until the instant of the grid that is nearest to d from now.
// d must be at least Grid.
func OnGrid(d time.Duration) time.Duration {
	now := time.Now()
	return now.Add(d).Round(Grid).Sub(now)
}

// Pause waits for d, or until ctx is cancelled.
func Pause(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

// Within runs f and reports whether it returned in time. f goes on otherwise.
func Within(d time.Duration, f func()) bool {
	done := make(chan struct{})
	go func() {
		defer close(done)
		f()
	}()
	select {
	case <-done:
		return true
	case <-time.After(d):
		return false
	}
}
