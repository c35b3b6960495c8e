package congestion

import (
	"math"
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"time"
)

// watchdogsPerProcessor is how many watchdogs tick at their full rate. More of them share that
// rate. Their ticks would otherwise cause the congestion that keeps them ticking.
const watchdogsPerProcessor = 32

// armedWatchdogs counts the watchdogs of this process that are not stopped.
var armedWatchdogs atomic.Int64

// A Watchdog calls a function repeatedly unless it is postponed, even while goroutines
// wait for many seconds. Each call has its own timer and goroutine, so a call that is
// preempted or blocks delays no other.
type Watchdog struct {
	interval time.Duration
	capacity int64 // how many watchdogs can tick at their full rate
	timers   [64]*time.Timer
	armed    atomic.Bool
	schedule atomic.Pointer[schedule] // set by the latest Postpone
}

type schedule struct {
	origin  time.Time     // when the first timer is due
	spacing time.Duration // between two timers
}

// NewWatchdog returns a stopped watchdog. Once it fires, it calls tick about once per interval,
// or less often in a process with many watchdogs.
func NewWatchdog(interval time.Duration, tick func()) *Watchdog {
	w := &Watchdog{interval: interval, capacity: watchdogsPerProcessor * int64(runtime.GOMAXPROCS(0))}
	for i := range w.timers {
		w.timers[i] = time.AfterFunc(math.MaxInt64, func() {
			// Of timers that fire together only one runs next, so each returns to its own
			// slot. The jitter keeps it from always meeting one of the program's tickers.
			s := w.schedule.Load()
			round := time.Duration(len(w.timers)) * s.spacing
			slot := s.origin.Add(time.Duration(i) * s.spacing)
			w.timers[i].Reset(round - time.Since(slot)%round + rand.N(s.spacing/2))
			tick()
		})
	}
	w.Stop()
	return w
}

// Postpone makes the watchdog fire after d, and not before.
func (w *Watchdog) Postpone(d time.Duration) {
	if !w.armed.Swap(true) {
		armedWatchdogs.Add(1)
	}
	shared := w.interval * time.Duration(armedWatchdogs.Load()) / time.Duration(w.capacity)
	s := &schedule{origin: time.Now().Add(d), spacing: max(w.interval, shared)}
	w.schedule.Store(s)
	for i, timer := range w.timers {
		timer.Reset(d + time.Duration(i)*s.spacing)
	}
}

// Stop stops the watchdog until the next Postpone. A timer that has just fired may restart
// itself, so tick must call Stop again if it is no longer needed.
func (w *Watchdog) Stop() {
	if w.armed.Swap(false) {
		armedWatchdogs.Add(-1)
	}
	for _, timer := range w.timers {
		timer.Stop()
	}
}
