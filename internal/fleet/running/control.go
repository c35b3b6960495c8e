package running

import (
	"runtime"
	"time"
)

const (
	// interval is the time between two samples, and Go's time slice.
	interval = 10 * time.Millisecond
	// maxDelay is the tolerated scheduler delay. A renewal or a heartbeat meets it
	// several times.
	maxDelay = 50 * time.Millisecond
	// A call is light if it needs less CPU time than lightCost. Most of that is spent
	// in the server, outside its slot, so a limit would cost more than it prevents.
	// Light calls may therefore cause a delay of up to maxLightDelay.
	lightCost     = 500 * time.Microsecond
	maxLightDelay = 100 * time.Millisecond
	// maxCredit, per CPU, outlasts a wave of requests that the server parses before
	// any of them finishes.
	maxCredit = 200 * time.Millisecond
	// unknownCost is the CPU time assumed for a call that has not finished.
	unknownCost = 5 * time.Millisecond
	// maxGrowth is the most slots that one finished call adds.
	maxGrowth = 8
)

// A controller holds the measurements that adapt the limit.
type controller struct {
	active     bool
	finished   int           // calls since the last sample
	sampled    time.Time     // when that was
	cpu        time.Duration // that the process had used then
	credit     time.Duration // by which recent calls stayed below lightCost; 0 if they are not light
	lightUntil time.Time     // until then, calls start without yielding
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

// credit is positive if the sample's calls were light. It is 0 where CPU time is unknown.
func (s sample) credit() time.Duration {
	if s.cpu == 0 {
		return 0
	}
	return time.Duration(s.finished)*lightCost - s.cpu
}

// tolerated returns the delay above which the CPU counts as congested.
func (c *controller) tolerated() time.Duration {
	if c.credit > 0 {
		return maxLightDelay
	}
	return maxDelay
}

// startControl starts sampling if calls wait. It requires the lock.
func (l *Limiter) startControl() {
	if !l.control.active && l.waiting > 0 {
		l.control = controller{active: true, sampled: time.Now(), cpu: l.cpuTime()}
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
	now, cpu := time.Now(), l.cpuTime()

	l.mu.Lock()
	defer l.mu.Unlock()
	s := sample{delay: now.Sub(yielded), running: running, ahead: c.finished - before, finished: c.finished, elapsed: now.Sub(c.sampled), cpu: cpu - c.cpu}
	c.credit = min(max(c.credit+s.credit(), 0), maxCredit*time.Duration(l.cpus))
	congested := s.delay > c.tolerated()
	if !congested && l.waiting > 0 {
		l.releaseStreams(now)
		s.finished = c.finished
	}
	if !congested && c.credit > 0 {
		c.lightUntil = now.Add(maxLightDelay)
	}
	c.finished, c.sampled, c.cpu = 0, now, cpu
	if l.auto {
		l.limit = max(l.adapt(s), perCPU*l.cpus)
	}
	l.dispatch()
	if c.active = l.waiting > 0 || s.finished > 0 || l.auto && l.limit > perCPU*l.cpus; c.active {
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
func (l *Limiter) adapt(s sample) int {
	running, tolerated := l.running.Len(), l.control.tolerated()
	switch demand := running + l.waiting; {
	case s.delay > tolerated:
		limit := l.limit
		if l.control.credit == 0 { // light calls come in waves, between which few run
			limit = min(limit, max(running, s.running))
		}
		runnable := max(s.ahead, l.cpus*int(s.delay/interval))
		return limit - int(float64(runnable)*(1-float64(tolerated)/float64(s.delay)))
	case demand > l.limit:
		return min(l.limit+l.growth(s), demand)
	case demand < l.limit:
		return l.limit - 1 - (l.limit-running)/32 // the next burst may be of another kind
	}
	return l.limit
}

// growth returns how many more calls the CPUs can bear.
//
// A short delay does not show that: a call may wait for its store before it computes.
// Only finished calls show what calls cost, so fast growth is in proportion to them.
func (l *Limiter) growth(s sample) int {
	cpus := time.Duration(l.cpus)
	idle := max(min(s.elapsed, 2*interval)*cpus-s.cpu, 0)
	growth := max(int(idle/unknownCost), 1)
	if s.finished > 0 {
		cost := max(s.cpu/time.Duration(s.finished), time.Microsecond)
		room := int(idle / cost)
		if s.credit() > 0 {
			room = max(room, int(maxLightDelay*cpus/cost)-l.limit)
		}
		growth = max(growth, min(room, maxGrowth*s.finished))
	}
	return growth
}
