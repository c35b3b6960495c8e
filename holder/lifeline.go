package holder

import (
	"cmp"
	"context"
	"os"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/congestion"
	"example.com/tenure/internal/route"
)

const (
	// A line's work between two ticks must fit into a time slice of 10 ms.
	mostScanned = 8192
	mostInLine  = 2048

	// mostLines limits the connections of a lifeline. It needs more than one only while
	// goroutines are stranded in a run queue or nodes do not respond.
	mostLines = 32

	// patientTicks is how many ticks a line gets to connect or to renew before another one starts.
	patientTicks = 8

	shortestTick = 10 * time.Millisecond
	longestTick  = 50 * time.Millisecond
)

// A dialer opens lines. It is a [*route.Lifeline], except in tests.
type dialer interface {
	Maintain(ctx context.Context)
	Dial(deadline time.Time, wait func() error) (route.Line, error)
}

// A lifeline renews leases while the program's goroutines starve the keeper, whose renewals
// wait in the run queue several times each.
//
// Prompt measurements of the scheduler postpone a watchdog, so a healthy process runs none of
// this. Once the watchdog fires, one of its goroutines opens a line to a node and renews what
// is overdue. That goroutine waits only for the watchdog's ticks, which let it skip the run
// queue. If it is preempted, or its node fails, a later tick opens another line.
//
// The lifeline never takes the holder's lock, which a preempted goroutine may hold. It only
// moves the fences of open gates, and cancels the contexts of closed ones. Losses and
// resumptions are left to the keeper.
//
// It must allocate little, so that it does not start a garbage collection. The collector's own
// goroutine can be stranded in the run queue, and allocations then block until it runs.
type lifeline struct {
	holder   *Holder
	dialer   dialer               // nil if the lifeline only cancels contexts
	delay    func() time.Duration // of the scheduler
	watchdog *congestion.Watchdog
	ticks    chan struct{} // unbuffered: a tick goes to a line that waits for it
	slots    chan struct{} // has one element for each line

	current atomic.Pointer[route.Line] // the newest line, which replaces the others
	cursor  atomic.Pointer[Lease]      // where the next scan continues; nil at the start
	checked atomic.Pointer[Lease]      // the same, for checkContexts

	waiting atomic.Int64 // lines that wait for a tick
	stalled atomic.Int64 // ticks since a line made progress

	// These are times on the holder's clock.
	quietUntil  atomic.Int64 // when the watchdog fires
	activeUntil atomic.Int64 // a TTL after the latest long delay, while the store reconnects
	dialAfter   atomic.Int64 // the earliest start of another line
}

func newLifeline(h *Holder, dialer dialer) *lifeline {
	f := &lifeline{holder: h, dialer: dialer, delay: h.scheduler.Delay, ticks: make(chan struct{}), slots: make(chan struct{}, mostLines)}
	f.watchdog = congestion.NewWatchdog(f.interval(), f.tick)
	return f
}

func (f *lifeline) interval() time.Duration {
	return max(min(f.holder.cadence.beat/4, longestTick), shortestTick)
}

// maintain runs until the holder is closed, and then waits for the lines.
func (f *lifeline) maintain() {
	if f.dialer != nil {
		f.dialer.Maintain(f.holder.life)
	}
	<-f.holder.life.Done()
	f.watchdog.Stop()
	for range mostLines {
		f.slots <- struct{}{}
	}
}

// arm starts the watchdog for a lease that was added to an empty roster.
func (f *lifeline) arm() {
	if f.holder.roughNow() >= time.Duration(f.quietUntil.Load()) {
		f.postpone()
	}
}

// measured postpones the watchdog if the scheduler is prompt.
func (f *lifeline) measured() {
	if f.needed() && !f.active() {
		f.postpone()
	}
}

func (f *lifeline) postpone() {
	patience := min(2*lookout+2*longestTick, f.holder.cadence.period) // just above the time between measurements
	f.quietUntil.Store(int64(f.holder.clock.Now() + patience))
	f.watchdog.Postpone(patience)
}

// active reports whether the scheduler was congested within the last TTL.
func (f *lifeline) active() bool {
	h := f.holder
	now := h.clock.Now()
	if f.delay() > 2*f.interval() {
		f.activeUntil.Store(int64(now + h.cadence.ttl))
	}
	return now < time.Duration(f.activeUntil.Load())
}

// tick is called by the watchdog, each time on a new goroutine.
func (f *lifeline) tick() {
	h := f.holder
	if !f.needed() {
		f.quietUntil.Store(0)
		f.watchdog.Stop()
		if f.needed() { // a lease was added meanwhile
			f.postpone()
		}
		return
	}
	f.checkContexts()
	f.stalled.Add(1)
	if f.needsLine() {
		select {
		case f.slots <- struct{}{}:
			f.runLine()
			<-f.slots
			return
		default:
		}
	}
	select {
	case f.ticks <- struct{}{}:
	default:
	}
	h.measure()
}

// checkContexts cancels the contexts of leases whose fences have passed. Each call continues
// the previous call's scan.
func (f *lifeline) checkContexts() {
	l := cmp.Or(f.checked.Load(), f.holder.roster.first.Load())
	now := f.holder.clock.Now()
	for n := 0; l != nil && n < mostScanned; n++ {
		if live := l.bound.Load(); live != nil && now >= l.gate.until(now) {
			live.check()
		}
		l = l.listing.next.Load()
	}
	f.checked.Store(l)
}

// needsLine reports whether to start another line. Patience is counted in ticks as well as in
// time: on an overloaded host, new lines would otherwise take all ticks from the older ones.
func (f *lifeline) needsLine() bool {
	h := f.holder
	switch {
	case !f.active(), f.dialer == nil, h.clock.Now() < time.Duration(f.dialAfter.Load()):
		return false
	case f.waiting.Load() > 0 && f.stalled.Load() <= patientTicks:
		return false
	}
	return f.alone() || len(f.overdue(1)) > 0
}

// alone reports whether the delay is too long for any ordinary renewal. The lifeline then
// connects and renews early, which leaves more time to replace a stranded line.
func (f *lifeline) alone() bool { return f.delay() > f.holder.cadence.period/2 }

func (f *lifeline) needed() bool {
	select {
	case <-f.holder.life.Done():
		return false
	default:
		return !f.holder.roster.empty()
	}
}

// wait waits for the next tick. It fails once the watchdog is quiet again.
func (f *lifeline) wait(timeout *time.Timer) error {
	timeout.Reset(f.holder.cadence.period)
	f.waiting.Add(1)
	defer f.waiting.Add(-1)
	select {
	case <-f.ticks:
		return nil
	case <-f.holder.life.Done():
		return ErrClosed
	case <-timeout.C:
		return os.ErrDeadlineExceeded
	}
}

// progress delays the next line. It also limits how often the lifeline dials.
func (f *lifeline) progress() {
	f.stalled.Store(0)
	f.dialAfter.Store(int64(f.holder.clock.Now() + patientTicks*f.interval()))
}

// runLine renews over a new line, until that fails, a newer one is open, or the congestion is over.
func (f *lifeline) runLine() {
	f.progress()
	timeout := time.NewTimer(f.holder.cadence.period)
	wait := func() error { return f.wait(timeout) }
	line, err := f.dialer.Dial(time.Now().Add(f.holder.cadence.period), wait)
	if err != nil {
		return
	}
	defer line.Close()
	f.current.Store(&line)
	for f.needed() && f.active() && f.current.Load() == &line {
		f.progress()
		// The deadline precedes the choice of leases. A goroutine that is preempted in between
		// must not renew a lease that was given up long before.
		deadline := time.Now().Add(f.holder.cadence.period)
		batch := f.overdue(mostInLine)
		if len(batch) == 0 && wait() != nil {
			return
		}
		if len(batch) > 0 && !f.renew(line, batch, deadline) {
			return
		}
	}
}

// overdue returns leases with open gates that are due for a renewal. Each call continues
// the previous call's scan.
func (f *lifeline) overdue(limit int) (batch []*Lease) {
	h := f.holder
	l := f.cursor.Load()
	if l == nil {
		l = h.roster.first.Load()
	}
	age := h.cadence.period
	if f.alone() {
		age /= 2
	}
	now := h.clock.Now()
	for n := 0; l != nil && n < mostScanned && len(batch) < limit; n++ {
		fence := l.gate.until(now)
		due := now < fence && fence-now < h.cadence.usable-age
		if fence >= l.permit.limit() { // no renewal can move this gate
			due = false
		}
		if due && !l.gate.untried.Load() { // the keeper may be too starved to release an unused lease
			batch = append(batch, l)
		}
		l = l.listing.next.Load()
	}
	f.cursor.Store(l)
	return batch
}

// renew sends one request, and reports whether any lease was renewed.
func (f *lifeline) renew(line route.Line, batch []*Lease, deadline time.Time) (renewed bool) {
	h := f.holder
	req := h.renewRequest(batch)
	sent := h.clock.Now()
	results, err := line.Renew(deadline, req)
	if err != nil {
		return false
	}
	for i, l := range batch {
		result := resultAt(results, i)
		if result.Err == nil && l.named(result.Grant.Record) {
			l.gate.prolong(min(h.cadence.fence(sent, result.Grant.TTL), l.permit.limit()), h.clock)
			renewed = true
		}
	}
	return renewed
}
