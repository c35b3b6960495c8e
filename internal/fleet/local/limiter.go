package local

import (
	"container/list"
	"sync"
	"time"
)

// A class orders the calls that wait in a limiter. An earlier class starts first.
type class int

const (
	urgent      class = iota // requests are held for it; oldest first
	bulk                     // oldest first
	interactive              // newest first, because that request has the most time left
	background               // oldest first, and only while half of the limit is unused
	classes
)

// A limiter bounds the concurrent calls of one kind. A slow call keeps its turn, so a
// slow store gets no more calls than a fast one. The lock guards it.
//
// Calls that hang cannot be told from slow ones. So if none has ended for the stall
// time, half as many again may start, until a slow call ends.
type limiter struct {
	mu    sync.Locker
	base  int           // the limit while nothing waits
	max   int           // up to which fast calls raise the limit during a backlog
	fast  time.Duration // the longest call that counts as fast
	stall time.Duration // 0 if the limit is never exceeded

	raised     int // the limit is base+raised
	running    int
	queues     [classes]list.List // of *turn
	progress   time.Time          // when a turn last started or ended
	backlogged time.Time          // when a change last left calls waiting
	stalled    bool
	timer      *time.Timer // not nil while a check for a stall is scheduled
	granting   bool
	unlimited  bool
}

// A turn is one call's claim on a limiter.
type turn struct {
	limiter *limiter
	class   class
	start   func(*turn)
	queued  *list.Element // nil once it has started or ended
	began   time.Time     // zero unless it is running
}

// request queues a call. start is called with the lock held, possibly before request
// returns, and must not block. The turn must be ended in any case.
func (l *limiter) request(c class, start func(*turn)) *turn {
	t := &turn{limiter: l, class: c, start: start}
	t.queued = l.queues[c].PushBack(t)
	l.grant()
	return t
}

// await waits for a turn. The caller does not hold the lock.
func (l *limiter) await(c class) *turn {
	started := make(chan struct{})
	l.mu.Lock()
	t := l.request(c, func(*turn) { close(started) })
	l.mu.Unlock()
	<-started
	return t
}

func (t *turn) running() bool { return t != nil && !t.began.IsZero() }

// end withdraws or frees a turn. It does nothing for nil or an ended turn.
func (t *turn) end() {
	switch {
	case t == nil:
	case t.queued != nil:
		t.limiter.queues[t.class].Remove(t.queued)
		t.queued = nil
	case t.running():
		l := t.limiter
		l.stalled = l.stalled && time.Since(t.began) < l.stall
		l.running--
		t.began, l.progress = time.Time{}, time.Now()
		l.grant()
	}
}

// free is end for a caller without the lock.
func (t *turn) free() {
	if t != nil {
		t.limiter.mu.Lock()
		defer t.limiter.mu.Unlock()
		t.end()
	}
}

// complete ends a turn whose call has succeeded or failed, and adapts the limit.
func (t *turn) complete(ok bool) {
	if l := t.limiter; ok && t.running() && time.Since(t.began) <= l.fast {
		l.raised = min(l.raised+1, max(l.max-l.base, 0))
	} else {
		l.raised = max(l.raised-1, 0)
	}
	t.end()
}

// waiting returns the number of queued calls.
func (l *limiter) waiting() (n int) {
	for c := range l.queues {
		n += l.queues[c].Len()
	}
	return n
}

// lift starts all present and future calls immediately.
func (l *limiter) lift() {
	l.unlimited = true
	l.grant()
}

func (l *limiter) grant() {
	if l.granting { // start has ended or requested a turn
		return
	}
	l.granting = true
	for t := l.next(); t != nil; t = l.next() {
		l.queues[t.class].Remove(t.queued)
		l.running++
		t.queued, t.began, l.progress = nil, time.Now(), time.Now()
		t.start(t)
	}
	l.granting = false
	l.stalled = l.stalled && l.running >= l.base
	if l.waiting() == 0 {
		l.raised = 0
		return
	}
	l.backlogged = time.Now()
	if l.stall > 0 && l.timer == nil && !l.stalled {
		l.timer = time.AfterFunc(l.stall-time.Since(l.progress)%l.stall, l.checkStall)
	}
}

// next returns the turn to start now, or nil.
func (l *limiter) next() *turn {
	limit := l.base + l.raised
	if l.stalled {
		limit += (l.base + 1) / 2
	}
	for c := range classes {
		e := l.queues[c].Front()
		if c == interactive {
			e = l.queues[c].Back()
		} else if c == background {
			limit = (limit + 1) / 2
		}
		if e != nil && (l.running < limit || l.unlimited) {
			return e.Value.(*turn)
		}
	}
	return nil
}

func (l *limiter) checkStall() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.timer, l.stalled = nil, time.Since(l.progress) >= l.stall
	l.grant()
}
