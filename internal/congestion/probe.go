// Package congestion measures how long goroutines wait for a CPU, and runs code despite
// that wait.
//
// Go has no goroutine priorities. A goroutine joins the end of the global run queue when
// the network wakes it, when it yields and when it is preempted. It then waits for about
// 20 ms per computing goroutine and processor. A goroutine that a timer or a channel wakes
// runs next on its processor, unless another one is woken first.
package congestion

import (
	"runtime"
	"sync/atomic"
	"time"
)

// Field is the name of the delay in log entries.
const Field = "scheduler_delay"

// Warning is the log message for a starved process.
const Warning = "goroutines wait too long for a CPU; limit how many of them compute at a time"

// Recovery is the log message that follows [Warning] when the delay is short again.
const Recovery = "goroutines run promptly again"

// peakLife is how long a probe reports its longest delay. A starved process cannot
// respond to a scrape, so the value must outlast the starvation.
const peakLife = time.Minute

// A Probe measures the wait in the global run queue. The zero value is ready to use, and
// its methods take no lock.
type Probe struct {
	began atomic.Pointer[time.Time] // nil unless a measurement is in the queue
	last  atomic.Int64              // a time.Duration
	peak  atomic.Pointer[sample]
}

type sample struct {
	delay time.Duration
	at    time.Time
}

// Measure yields, and records how long it waited. It returns false immediately if another
// call is still waiting.
func (p *Probe) Measure() bool {
	if p.began.Load() != nil { // a starved process must not allocate for nothing
		return false
	}
	began := time.Now()
	if !p.began.CompareAndSwap(nil, &began) {
		return false
	}
	runtime.Gosched()
	delay := time.Since(began)
	p.last.Store(int64(delay))
	if delay >= p.recentPeak() {
		p.peak.Store(&sample{delay, time.Now()})
	}
	p.began.Store(nil)
	return true
}

// Delay returns the latest wait, or the current one if that is longer.
func (p *Probe) Delay() time.Duration {
	var waiting time.Duration
	if began := p.began.Load(); began != nil {
		waiting = time.Since(*began)
	}
	return max(waiting, time.Duration(p.last.Load()))
}

// Peak is like Delay, but remembers a long wait for a minute.
func (p *Probe) Peak() time.Duration {
	if p.began.Load() == nil {
		return p.recentPeak()
	}
	return max(p.Delay(), p.recentPeak())
}

// String returns the peak, for a log entry.
func (p *Probe) String() string { return p.Peak().Round(time.Millisecond).String() }

func (p *Probe) recentPeak() time.Duration {
	if peak := p.peak.Load(); peak != nil && time.Since(peak.at) < peakLife {
		return peak.delay
	}
	return 0
}
