package congestion

import (
	"math"
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"time"
)

// watchdogsPerCPU is how many watchdogs tick at their full rate. More of them share that
// rate. Their ticks would otherwise cause the congestion that keeps them ticking.
const watchdogsPerCPU = 32

// armedWatchdogs counts the watchdogs of this process that are not stopped.
var armedWatchdogs atomic.Int64

// A Watchdog calls a function repeatedly unless it is postponed, even while goroutines
// wait for many seconds. Each call has its own timer and goroutine, so a call that is
// preempted or blocks delays no other.
type Watchdog struct {
	interval time.Duration
	capacity int64 // how many watchdogs can tick at their full rate
	timers   [64]*time.Timer
	origin   atomic.Pointer[time.Time] // when the first timer was due after the latest Postpone
	armed    atomic.Bool
}

// NewWatchdog returns a stopped watchdog. Once it fires, it calls tick about once per interval,
// or less often in a process with many watchdogs.
func NewWatchdog(interval time.Duration, tick func()) *Watchdog {
	w := &Watchdog{interval: interval, capacity: watchdogsPerCPU * int64(runtime.GOMAXPROCS(0))}
	for i := range w.timers {
		w.timers[i] = time.AfterFunc(math.MaxInt64, func() {
			w.timers[i].Reset(w.untilNext(i))
			tick()
		})
	}
	w.Stop()
	return w
}

// round returns the mean time between two ticks of one timer, and whether the watchdogs share
// their rate. They then tick at random times, because their slots would coincide.
func (w *Watchdog) round() (round time.Duration, shared bool) {
	round = time.Duration(len(w.timers)) * w.interval
	armed := armedWatchdogs.Load()
	if armed <= w.capacity {
		return round, false
	}
	return round * time.Duration(armed) / time.Duration(w.capacity), true
}

// untilNext returns the time until timer i, which has just fired, is due again.
func (w *Watchdog) untilNext(i int) time.Duration {
	round, shared := w.round()
	if shared {
		return rand.N(2 * round)
	}
	// Of timers that fire together only one runs next, so each returns to its own
	// slot. The jitter keeps it from always meeting one of the program's tickers.
	slot := w.origin.Load().Add(time.Duration(i) * w.interval)
	return round - time.Since(slot)%round + rand.N(w.interval/2)
}

// Postpone makes the watchdog fire after d, and not before.
func (w *Watchdog) Postpone(d time.Duration) {
	if !w.armed.Swap(true) {
		armedWatchdogs.Add(1)
	}
	origin := time.Now().Add(d)
	w.origin.Store(&origin)
	round, shared := w.round()
	for i, timer := range w.timers {
		offset := time.Duration(i) * w.interval
		if shared {
			offset = rand.N(round)
		}
		timer.Reset(d + offset)
	}
}

// Stop stops the watchdog until the next Postpone. A timer that has just fired may restart
// itself, so tick must call Stop again if it is no longer needed.
func (w *Watchdog) Stop() {
	for _, timer := range w.timers {
		timer.Stop()
	}
	if w.armed.Swap(false) {
		armedWatchdogs.Add(-1)
	}
}
