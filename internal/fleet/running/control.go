package running

import "time"

const (
	// interval is the time between two samples, and Go's time slice.
	interval = 10 * time.Millisecond
	// maxDelay is the tolerated scheduler delay. A renewal or a heartbeat meets it
	// several times.
	maxDelay = 50 * time.Millisecond
	// Calls are light if they need less CPU time than lightCost. Most of that is spent
	// in the server, outside their slots, so a limit would cost more than it prevents.
	// Light calls may therefore cause a delay of up to maxLightDelay.
	lightCost     = 500 * time.Microsecond
	maxLightDelay = 100 * time.Millisecond
	// costWindow is the time over which the cost is averaged. A single sample
	// may hold only the parsing of a wave of requests, or only its cheap calls.
	costWindow = 100 * time.Millisecond
	// unknownCost is the CPU time assumed for a call that has not finished.
	unknownCost = 5 * time.Millisecond
	// maxGrowth is the most slots that one finished call adds.
	maxGrowth = 8
	// holdTime is how long light calls keep their limit after the last one had to queue.
	// They come in waves, and queueing adds a fifth to their cost.
	holdTime = time.Second
)

// A controller holds the measurements that adapt the limit.
type controller struct {
	active     bool
	finished   int           // calls since the last sample
	typical    int           // of those, the calls that ran at least as long as the running ones have
	sampled    time.Time     // when that was
	cpu        time.Duration // that the process had used then
	waiting    int           // calls then
	work       float64       // recent CPU time, in nanoseconds
	calls      float64       // that finished during that work
	unqueued   time.Duration // since the demand last exceeded the limit
	lightUntil time.Time     // until then, calls start without yielding
}

// A sample describes the time since the previous one.
type sample struct {
	delay    time.Duration // of a goroutine at the end of the run queue
	running  int           // calls at the start of that delay
	ahead    int           // calls that finished during it
	finished int
	typical  int
	queued   int // increase in waiting calls
	elapsed  time.Duration
	cpu      time.Duration
}

// available returns the CPU time that the process is known to have had. A late sample
// does not count fully, because the process may have been throttled.
func (s sample) available(cpus int) time.Duration {
	return max(s.cpu, min(s.elapsed, 2*interval)*time.Duration(cpus))
}

// overlapped reports whether light calls that already held their slots caused the delay.
// The limit then controls it, and a yield would only gather the calls into one wave.
func (s sample) overlapped() bool {
	return s.ahead <= s.running && s.delay < time.Duration(s.ahead)*lightCost
}

// record adds a sample to the average cost. Time that may have been spent on parsing
// the queued requests does not make calls look expensive.
func (c *controller) record(s sample, cpus int) {
	cpu := min(s.cpu, max(s.cpu-time.Duration(s.queued)*lightCost, time.Duration(s.finished)*lightCost))
	window := float64(costWindow) * float64(cpus)
	keep := window / (window + float64(s.available(cpus)))
	c.work, c.calls = c.work*keep+float64(cpu), c.calls*keep+float64(s.finished)
}

// light reports whether recent calls were light. It is false where CPU time is unknown.
func (c *controller) light() bool {
	return c.work > 0 && c.work < c.calls*float64(lightCost-time.Microsecond) // a burst is recorded at exactly lightCost
}

// tolerated returns the delay above which the CPU counts as congested.
func (c *controller) tolerated() time.Duration {
	if c.light() {
		return maxLightDelay
	}
	return maxDelay
}

// startControl starts sampling if calls wait. It requires the lock.
func (l *Limiter) startControl() {
	if !l.control.active && l.waiting > 0 {
		l.control = controller{active: true, sampled: time.Now(), cpu: l.cpuTime(), waiting: l.waiting}
		time.AfterFunc(interval, l.tick)
	}
}

func (l *Limiter) tick() {
	c := &l.control
	l.mu.Lock()
	before, running := c.finished, l.running.Len()
	l.mu.Unlock()
	yielded := time.Now()
	l.yield()
	now, cpu := time.Now(), l.cpuTime()

	l.mu.Lock()
	defer l.mu.Unlock()
	s := sample{delay: now.Sub(yielded), running: running, ahead: c.finished - before, elapsed: now.Sub(c.sampled), cpu: cpu - c.cpu}
	if s.delay <= c.tolerated() && l.waiting > 0 {
		l.releaseStreams(now)
	}
	s.finished, s.typical, s.queued = c.finished, c.typical, l.waiting-c.waiting
	c.record(s, l.cpus)
	if c.light() && (s.delay <= maxLightDelay || s.overlapped()) {
		c.lightUntil = now.Add(maxLightDelay)
	}
	if l.auto {
		l.limit = l.adapt(s)
	}
	l.dispatch()
	c.finished, c.typical, c.sampled, c.cpu, c.waiting = 0, 0, now, cpu, l.waiting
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
	demand := running + l.waiting
	l.control.unqueued += s.elapsed
	if demand > l.limit {
		l.control.unqueued = 0
	}
	switch {
	case s.delay > tolerated:
		limit := l.limit
		if !l.control.light() { // light calls come in waves, between which few run
			limit = min(limit, max(running, s.running))
		}
		runnable := max(s.ahead, l.cpus*int(s.delay/interval))
		return max(limit-int(float64(runnable)*(1-float64(tolerated)/float64(s.delay))), perCPU/2*l.cpus)
	case demand > l.limit:
		return min(l.limit+l.growth(s), demand)
	case l.control.light() && l.control.unqueued < holdTime: // keep the limit for the next wave
	case demand < l.limit: // the next burst may be of another kind
		return max(l.limit-1-(l.limit-running)/32, perCPU*l.cpus)
	}
	return l.limit
}

// growth returns how many more calls the CPUs can bear.
//
// A short delay does not show that: a call may wait for its store before it computes.
// Only finished calls show what calls cost, and short ones say nothing about those that
// occupy the slots. Fast growth is therefore in proportion to the typical calls.
func (l *Limiter) growth(s sample) int {
	c, cpus := &l.control, time.Duration(l.cpus)
	idle := s.available(l.cpus) - s.cpu
	growth := max(int(idle.Round(unknownCost)/unknownCost), 1)
	if c.light() {
		cost := max(time.Duration(c.work/c.calls), time.Microsecond)
		room := max(int(idle/cost), int(maxLightDelay*cpus/cost)-l.limit)
		growth = max(growth, min(room, maxGrowth*s.typical))
	}
	return growth
}
