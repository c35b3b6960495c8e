package congestion

import (
	"math"
	"math/rand/v2"
	"sync/atomic"
	"time"
)

// A Watchdog calls a function repeatedly unless it is postponed, even while goroutines
// wait for many seconds. Each call has its own timer and goroutine, so a call that is
// preempted or blocks delays no other.
type Watchdog struct {
	interval time.Duration
	timers   [64]*time.Timer
	origin   atomic.Pointer[time.Time] // when the first timer was due after the latest Postpone
}

// NewWatchdog returns a stopped watchdog. Once it fires, it calls tick about once per interval.
func NewWatchdog(interval time.Duration, tick func()) *Watchdog {
	w := &Watchdog{interval: interval}
	round := time.Duration(len(w.timers)) * interval
	for i := range w.timers {
		w.timers[i] = time.AfterFunc(math.MaxInt64, func() {
			// Of timers that fire together only one runs next, so each returns to its own
			// slot. The jitter keeps it from always meeting one of the program's tickers.
			slot := w.origin.Load().Add(time.Duration(i) * interval)
			w.timers[i].Reset(round - time.Since(slot)%round + rand.N(interval/2))
			tick()
		})
	}
	w.Stop()
	return w
}

// Postpone makes the watchdog fire after d, and not before.
func (w *Watchdog) Postpone(d time.Duration) {
	origin := time.Now().Add(d)
	w.origin.Store(&origin)
	for i, timer := range w.timers {
		timer.Reset(d + time.Duration(i)*w.interval)
	}
}

// Stop stops the watchdog until the next Postpone. A timer that has just fired may restart
// itself, so tick must call Stop again if it is no longer needed.
func (w *Watchdog) Stop() {
	for _, timer := range w.timers {
		timer.Stop()
	}
}
