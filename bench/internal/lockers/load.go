// Package lockers locks and unlocks keys in a process that embeds Tenure or etcd.
package lockers

import (
	"context"
	"fmt"
	"os"
	"time"

	"example.com/tenure/bench/internal/laps"
	"example.com/tenure/lock"
)

// A Load is the callers of one process.
type Load struct {
	Callers  int
	OneKey   bool // All callers of all processes want the same key. Otherwise each has its own.
	Tuned    bool // This replaces etcd's concurrency.Mutex by a queue.
	Duration time.Duration
}

// keys returns the key of each caller.
func (l Load) keys() []string {
	keys := make([]string, l.Callers)
	for i := range keys {
		keys[i] = fmt.Sprintf("orders/%d-%d", os.Getpid(), i)
		if l.OneKey {
			keys[i] = "orders/all"
		}
	}
	return keys
}

// OnTenure runs the load.
func (l Load) OnTenure(locks *lock.Locks) (laps.Lap, error) {
	keys := l.keys()
	return laps.Run(context.Background(), func(ctx context.Context, caller int) error {
		_, unlock, err := locks.Lock(ctx, keys[caller])
		unlock()
		return err
	}, l.Callers, 0, l.Duration)
}
