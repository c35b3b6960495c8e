package local

import (
	"container/list"
	"sync"
	"time"
)

// A class orders the calls that wait in a limiter. An earlier class starts first.
type class int

const (
	nested      class = iota // The call starts immediately, because a call that has a turn waits for it.
	urgent                   // Requests are blocked until the call returns. The oldest call starts first.
	bulk                     // The oldest call starts first.
	interactive              // The newest call starts first, because its request has the most time left.
	background               // The oldest call starts first, and only while half of the limit is unused.
	classes
)

// A limiter is a semaphore with priorities, which limits the concurrent calls of one kind. A slow call keeps
// its permit, called a turn, so a slow store gets no more calls than a fast one. Tenants.mu guards the
// limiter.
//
// A call that hangs looks like a slow call. If calls are queued and no slow call has succeeded for the stall
// time, the limiter therefore excuses its oldest calls, one at a time: they no longer count toward the limit.
// That admits up to 50% more calls. Further calls are admitted only after a fast success has shown that the
// store is not the cause.
type limiter struct {
	mu    sync.Locker
	base  int           // the limit while nothing waits
	max   int           // Fast calls raise the limit up to this value while calls are queued.
	fast  time.Duration // the longest call that counts as fast
	stall stall

	raised     int                // the limit is base+raised
	running    list.List          // This list holds each running *turn that is not excused, oldest first.
	queues     [classes]list.List // Each element is a *turn.
	excused    int                // This many excused calls are still running.
	unproven   int                // calls that were excused since the last fast success
	slowEnded  time.Time          // when a slow call last succeeded
	lastExcuse time.Time
	backlogged time.Time   // backlogged is when grant last left calls in a queue.
	timer      *time.Timer // The timer fires when the next call can be excused.
	granting   bool
	unlimited  bool
}

// A stall says after how long a limiter stops counting a call that may hang.
type stall struct {
	after   time.Duration
	request time.Duration // This time applies instead while a request waits. A longer call counts as slow.
	all     time.Duration // Excusing as many calls as the base limit takes this long.
}

// A turn is one call's permit from a limiter. It is first queued, then running, and finally ended.
type turn struct {
	limiter *limiter
	class   class
	start   func(*turn)
	queued  *list.Element // nil once it has started or ended
	counted *list.Element // nil unless it is running and not excused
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

// hurry starts a turn that is still queued. It does nothing for nil.
func (t *turn) hurry() {
	if t != nil && t.queued != nil {
		l := t.limiter
		l.queues[t.class].Remove(t.queued)
		t.class, t.queued = nested, l.queues[nested].PushBack(t)
		l.grant()
	}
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
		if t.counted != nil {
			l.running.Remove(t.counted)
		} else {
			l.excused--
		}
		t.began, t.counted = time.Time{}, nil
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
	if !t.running() {
		return
	}
	l, took := t.limiter, time.Since(t.began)
	if ok && took <= l.fast {
		l.raised = min(l.raised+1, max(l.max-l.base, 0))
	} else {
		l.raised = max(l.raised-1, 0)
	}
	if ok && took < l.stall.request {
		l.unproven = 0
	} else if ok {
		l.slowEnded = time.Now()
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
	if l.granting { // A start function has ended or requested a turn. The outer call's loop handles that.
		return
	}
	l.granting = true
	for t := l.next(); t != nil; t = l.next() {
		l.queues[t.class].Remove(t.queued)
		t.queued, t.counted, t.began = nil, l.running.PushBack(t), time.Now()
		t.start(t)
	}
	l.granting = false
	if l.waiting() == 0 {
		l.raised = 0
		return
	}
	l.backlogged = time.Now()
	switch wait, ok := l.untilExcuse(); {
	case !ok:
	case l.timer == nil:
		l.timer = time.AfterFunc(wait, l.excuse)
	default:
		l.timer.Reset(wait)
	}
}

// next returns the turn to start now, or nil.
func (l *limiter) next() *turn {
	limit := l.base + l.raised
	capacity := l.running.Len()+min(l.excused, l.unproven) < limit+(l.base+1)/2
	for c := range classes {
		e := l.queues[c].Front()
		if c == interactive {
			e = l.queues[c].Back()
		} else if c == background {
			limit = (limit + 1) / 2
		}
		if e != nil && (capacity && l.running.Len() < limit || c == nested || l.unlimited) {
			return e.Value.(*turn)
		}
	}
	return nil
}

// untilExcuse returns how long it is until the oldest call is excused, if any will be.
func (l *limiter) untilExcuse() (wait time.Duration, ok bool) {
	if l.running.Len() == 0 || l.waiting() == 0 {
		return 0, false
	}
	after := l.stall.after
	if l.queues[urgent].Len()+l.queues[interactive].Len() > 0 {
		after = l.stall.request
	}
	quiet := min(time.Since(l.running.Front().Value.(*turn).began), time.Since(l.slowEnded))
	return max(after-quiet, l.stall.all/time.Duration(l.base)-time.Since(l.lastExcuse)), true
}

func (l *limiter) excuse() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if wait, ok := l.untilExcuse(); ok && wait <= 0 {
		l.running.Remove(l.running.Front()).(*turn).counted = nil
		l.excused, l.unproven, l.lastExcuse = l.excused+1, l.unproven+1, time.Now()
	} else if ok {
		l.timer.Reset(wait)
		return
	}
	l.grant()
}
