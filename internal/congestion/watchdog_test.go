package congestion

import (
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestManyWatchdogsShareOneRate(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		var ticks atomic.Int64
		// The tolerance is over ten standard deviations of the random ticks.
		wantRate := func(when string, perSecond int64) {
			t.Helper()
			const seconds = 50
			ticks.Store(0)
			time.Sleep(seconds * time.Second)
			if got, want := ticks.Load(), perSecond*seconds; got < want*2/3 || got > want*3/2 {
				t.Errorf("%s, there were %d ticks, want about %d", when, got, want)
			}
		}
		watchdogs := make([]*Watchdog, 10*watchdogsPerCPU)
		for i := range watchdogs {
			watchdogs[i] = NewWatchdog(time.Second, func() { ticks.Add(1) })
			watchdogs[i].Postpone(0)
		}
		time.Sleep(30 * time.Minute)
		wantRate("after they started one by one", watchdogsPerCPU)

		for _, w := range watchdogs {
			w.Postpone(0)
		}
		wantRate("in the first round", watchdogsPerCPU)

		synctest.Wait()
		for _, w := range watchdogs[1:] {
			w.Stop()
		}
		time.Sleep(30 * time.Minute)
		wantRate("after all others stopped", 1)

		synctest.Wait()
		for _, w := range watchdogs {
			w.Stop()
		}
		if n := armedWatchdogs.Load(); n != 0 {
			t.Errorf("%d stopped watchdogs still count", n)
		}
	})
}
