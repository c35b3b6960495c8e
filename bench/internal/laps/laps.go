// Package laps measures the rate and the latency of an operation that workers repeat.
package laps

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A Lap is what one run of cycles gave.
type Lap struct {
	Rate     float64 // cycles per second
	P50, P99 time.Duration
	Failed   int // cycles, as when a change of leader leaves their outcome unknown
}

// failedMost is how many cycles of one run may fail.
const failedMost = 1000

// Run has workers make cycles for so long, after a quarter of that to warm up, and
// rest after each.
func Run(ctx context.Context, cycle func(ctx context.Context, worker int) error, workers int, rest, d time.Duration) (Lap, error) {
	var counts, over atomic.Bool
	var failed atomic.Int64
	var failure atomic.Pointer[error]
	var wg sync.WaitGroup
	took := make([][]time.Duration, workers)
	for w := range workers {
		wg.Go(func() {
			for !over.Load() && failed.Load() < failedMost {
				began := time.Now()
				if err := cycle(ctx, w); err != nil {
					failed.Add(1)
					failure.Store(&err)
				} else if counts.Load() && !over.Load() { // Leaving out those that began in the warm-up would lower the rate of slow cycles.
					took[w] = append(took[w], time.Since(began))
				}
				time.Sleep(rest)
			}
		})
	}
	time.Sleep(d / 4)
	counts.Store(true)
	began := time.Now()
	time.Sleep(d)
	over.Store(true)
	elapsed := time.Since(began)
	wg.Wait()
	all := slices.Concat(took...)
	slices.Sort(all)
	l := Lap{Rate: float64(len(all)) / elapsed.Seconds(), P50: Quantile(all, 0.5), P99: Quantile(all, 0.99), Failed: int(failed.Load())}
	if err := failure.Load(); err != nil && l.Failed >= failedMost {
		return l, *err
	}
	return l, ctx.Err()
}

// Quantile returns the value below which a part of the sorted ones are, 0 if
// there are none.
func Quantile(sorted []time.Duration, part float64) time.Duration {
	if len(sorted) == 0 {
		return 0
	}
	return sorted[min(int(part*float64(len(sorted))), len(sorted)-1)]
}
