package congestion

import (
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// countTicks runs n watchdogs for the given number of intervals, and returns the ticks of each.
func countTicks(n, intervals int) []atomic.Int64 {
	const interval = 50 * time.Millisecond
	ticks := make([]atomic.Int64, n)
	watchdogs := make([]*Watchdog, n)
	for i := range watchdogs {
		watchdogs[i] = NewWatchdog(interval, func() { ticks[i].Add(1) })
		watchdogs[i].Postpone(time.Hour)
	}
	for _, w := range watchdogs {
		w.Postpone(0)
	}
	time.Sleep(time.Duration(intervals)*interval - 1)
	synctest.Wait()
	for _, w := range watchdogs {
		w.Stop()
		w.Stop() // a tick may stop its watchdog again
	}
	return ticks
}

func TestManyWatchdogsShareOneRate(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			watchdogs int
			ticks     int64
		}{
			{1, 1000},
			{10 * watchdogsPerProcessor, 100},
			{watchdogsPerProcessor, 1000}, // the stopped ones no longer count
			{2 * watchdogsPerProcessor, 500},
		} {
			ticks := countTicks(c.watchdogs, 1000)
			for i := range ticks {
				if got := ticks[i].Load(); got != c.ticks {
					t.Fatalf("watchdog %d of %d ticked %d times, want %d", i, c.watchdogs, got, c.ticks)
				}
			}
		}
	})
}
