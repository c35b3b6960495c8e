package running

import (
	"runtime"
	"time"
)

const (
	// interval is the time between two samples, and Go's time slice.
	interval = 10 * time.Millisecond
	// maxDelay is the scheduler delay above which the CPU counts as congested. A
	// renewal or a heartbeat meets it several times.
	maxDelay = 50 * time.Millisecond
	// A call is assumed to need firstCost of CPU time until some have finished.
	firstCost = 5 * time.Millisecond
	leastCost = 10 * time.Microsecond
)

// A controller holds the measurements that adapt the limit.
type controller struct {
	active   bool
	finished int           // calls since the last sample
	sampled  time.Time     // when that was
	cpu      time.Duration // that the process had used then
	cost     time.Duration // CPU time per call
}

// A sample describes the time since the previous one.
type sample struct {
	delay    time.Duration // of a goroutine at the end of the run queue
	running  int           // calls at the start of that delay
	ahead    int           // calls that finished during it
	finished int
	elapsed  time.Duration
	cpu      time.Duration
}

// startControl starts sampling if calls wait. It requires the lock.
func (l *Limiter) startControl() {
	if !l.control.active && l.waiting > 0 {
		l.control = controller{active: true, sampled: time.Now(), cpu: cpuTime(), cost: firstCost}
		time.AfterFunc(interval, l.tick)
	}
}

func (l *Limiter) tick() {
	c := &l.control
	l.mu.Lock()
	before, running := c.finished, l.running.Len()
	l.mu.Unlock()
	yielded := time.Now()
	runtime.Gosched()
	now, cpu := time.Now(), cpuTime()

	l.mu.Lock()
	defer l.mu.Unlock()
	s := sample{delay: now.Sub(yielded), running: running, ahead: c.finished - before, elapsed: now.Sub(c.sampled), cpu: cpu - c.cpu}
	if s.delay <= maxDelay && l.waiting > 0 {
		l.releaseStreams(now)
	}
	s.finished = c.finished
	c.finished, c.sampled, c.cpu = 0, now, cpu
	if l.auto {
		l.limit = max(l.adapt(s), perCPU*l.cpus)
	}
	l.dispatch()
	if c.active = l.waiting > 0 || l.auto && l.limit > perCPU*l.cpus; c.active {
		time.AfterFunc(interval, l.tick)
	}
}

// releaseStreams frees the slots of long calls. They may be waiting for calls that
// wait here, also through other replicas.
func (l *Limiter) releaseStreams(now time.Time) {
	for e := l.running.Front(); e != nil && now.Sub(e.Value.(*Slot).began) >= l.long; e = l.running.Front() {
		l.release(e.Value.(*Slot))
	}
}

// adapt returns the next limit.
//
// The delay alone is too late a signal to grow by: a call may wait for its store before
// it computes. The limit therefore grows only by the calls that the idle CPU time could
// have served, which is hundreds per sample if calls only wait.
func (l *Limiter) adapt(s sample) int {
	c, running := &l.control, l.running.Len()
	if s.finished > 0 {
		c.cost = max(s.cpu/time.Duration(s.finished), c.cost/4, leastCost)
	}
	switch {
	case s.delay > maxDelay:
		runnable := max(s.ahead, l.cpus*int(s.delay/interval))
		return min(l.limit, max(running, s.running)) - int(float64(runnable)*(1-float64(maxDelay)/float64(s.delay)))
	case l.waiting > 0 && running+l.waiting > l.limit:
		idle := min(s.elapsed, 2*interval)*time.Duration(l.cpus) - s.cpu
		return min(l.limit+max(int(idle/c.cost), 1), running+l.waiting)
	case l.limit > running+l.waiting:
		return l.limit - 1 - (l.limit-running)/32 // the next burst may be of another kind
	}
	return l.limit
}
