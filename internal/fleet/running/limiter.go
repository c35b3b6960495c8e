// Package running limits how many calls of a replica run concurrently.
//
// Go's scheduler has no priorities: after each network hop, Raft and lease renewals wait
// behind all runnable handlers. Excess calls therefore wait here instead, where they
// are parked, take turns by tenant, and can be refused.
package running

import (
	"container/list"
	"context"
	"errors"
	"runtime"
	"sync"
	"time"
)

// Auto is the limit of a [Limiter] that adapts to the scheduler's delay.
const Auto = -1

const (
	// perCPU is the number of calls per CPU that may be starting, and the first
	// limit with Auto. At one time slice each, they delay a goroutine by 80 ms.
	perCPU = 8
	// maxWaiting limits the queue. A tenant's first waiter may exceed it, up to twice as many.
	maxWaiting = 1 << 14
	maxSpare   = 1024
)

// Reasons for which [Limiter.Acquire] refuses a call.
var (
	ErrQueueFull = errors.New("too many requests are waiting to run")
	ErrTimeout   = errors.New("the request waited too long to run")
)

// A Limiter hands out slots. It is safe for concurrent use, and needs no Close: its
// timer runs only while calls wait or the limit is raised.
type Limiter struct {
	auto      bool
	cpus      int
	perTenant int           // slots; 0 is no limit
	long      time.Duration // after which a call counts as a stream
	cpuTime   func() time.Duration
	yield     func() // the controller measures how long it takes

	mu       sync.Mutex
	limit    int
	running  list.List // of *Slot, oldest first
	starts   int64     // sum of the running calls' start times, in nanoseconds; it may wrap around
	starting int       // running calls that have not had the CPU yet
	waiting  int
	tenants  map[string]*tenant // that run or wait
	spare    []*tenant          // idle ones, for reuse
	turns    list.List          // of *tenant that has waiters and may take a slot
	gaveUp   time.Time          // when a waiter last did
	control  controller
}

type tenant struct {
	name    string
	running int
	waiters list.List     // of *Slot, oldest first
	turn    *list.Element // in Limiter.turns, or nil
}

// A Slot is the right to run one call. The nil Slot is that of a call without a limit.
type Slot struct {
	limiter *Limiter
	tenant  *tenant
	granted chan struct{} // nil if it never waited
	began   time.Time     // zero while it waits
	light   bool          // whether recent calls were light when it began
	element *list.Element // among the tenant's waiters or the running calls; nil once released
}

// New returns a limiter with a positive limit, or Auto. With a positive limit, one
// tenant gets half of the slots. A call that runs for longer than long is taken for
// a stream, and loses its slot if others wait and the CPU is not congested.
func New(limit int, long time.Duration) *Limiter {
	l := &Limiter{auto: limit == Auto, cpus: runtime.GOMAXPROCS(0), long: long, cpuTime: cpuTime, yield: runtime.Gosched, limit: limit, tenants: make(map[string]*tenant)}
	if l.auto {
		l.limit = perCPU * l.cpus
	} else {
		l.perTenant = limit - limit/2
	}
	return l
}

// TryAcquire returns a slot if one is free, and otherwise nil.
func (l *Limiter) TryAcquire(name string) *Slot {
	l.mu.Lock()
	// A light call that already has the CPU need not wait for the calls that are starting.
	room := l.hasRoom() || l.running.Len() < l.limit && time.Now().Before(l.control.lightUntil)
	if t := l.tenants[name]; !room || t != nil && l.atShare(t) {
		l.mu.Unlock()
		return nil
	}
	s := &Slot{limiter: l, tenant: l.tenant(name)}
	l.grant(s)
	l.mu.Unlock()
	l.start(s)
	return s
}

// Acquire waits for a slot until the deadline. The error is ErrQueueFull, ErrTimeout or
// that of ctx. It never returns a slot if ctx is cancelled.
func (l *Limiter) Acquire(ctx context.Context, name string, deadline time.Time) (*Slot, error) {
	s, err := l.enqueue(name)
	if err != nil {
		return nil, err
	}
	timeout := time.NewTimer(time.Until(deadline))
	defer timeout.Stop()
	select {
	case <-s.granted:
	case <-ctx.Done():
	case <-timeout.C:
	}
	if l.giveUp(s) {
		err = ErrTimeout
	} else {
		l.start(s)
	}
	if ctx.Err() != nil {
		s.Release()
		err = ctx.Err()
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

// Release frees the slot. Later calls do nothing.
func (s *Slot) Release() {
	if s == nil {
		return
	}
	l := s.limiter
	l.mu.Lock()
	defer l.mu.Unlock()
	l.release(s)
	l.dispatch()
}

// start yields while holding a new slot. A call that is shorter than a time slice would
// otherwise finish before the next one arrives here, and the calls would queue in the
// scheduler. The limit on starting calls also slows admission as that queue grows.
func (l *Limiter) start(s *Slot) {
	if !s.light {
		runtime.Gosched()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.starting--
	l.dispatch()
}

func (l *Limiter) enqueue(name string) (*Slot, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if t := l.tenants[name]; l.waiting >= 2*maxWaiting || l.waiting >= maxWaiting && t != nil && t.waiters.Len() > 0 {
		return nil, ErrQueueFull
	}
	t := l.tenant(name)
	s := &Slot{limiter: l, tenant: t, granted: make(chan struct{})}
	s.element = t.waiters.PushBack(s)
	l.waiting++
	l.review(t)
	if t.waiters.Len() == 1 && t.turn != nil && l.shedding() {
		l.turns.MoveToFront(t.turn)
	}
	l.dispatch()
	l.startControl()
	return s, nil
}

// giveUp removes a waiter, unless it has been granted its slot.
func (l *Limiter) giveUp(s *Slot) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !s.began.IsZero() {
		return false
	}
	s.tenant.waiters.Remove(s.element)
	s.element, l.gaveUp = nil, time.Now()
	l.waiting--
	l.review(s.tenant)
	return true
}

// The methods below require the lock.

// shedding reports whether waiters are giving up. The newest then go first: in arrival
// order, every call would start just before its client stops waiting.
func (l *Limiter) shedding() bool { return time.Since(l.gaveUp) < l.long }

func (l *Limiter) hasRoom() bool { return l.running.Len() < l.limit && l.starting < perCPU*l.cpus }

func (l *Limiter) atShare(t *tenant) bool { return l.perTenant > 0 && t.running >= l.perTenant }

func (l *Limiter) tenant(name string) *tenant {
	t := l.tenants[name]
	if t != nil {
		return t
	}
	if last := len(l.spare) - 1; last >= 0 {
		t, l.spare = l.spare[last], l.spare[:last]
	} else {
		t = new(tenant)
	}
	t.name, l.tenants[name] = name, t
	return t
}

// dispatch gives free slots to the tenants in turn.
func (l *Limiter) dispatch() {
	for l.turns.Len() > 0 && l.hasRoom() {
		t := l.turns.Front().Value.(*tenant)
		l.turns.MoveToBack(t.turn)
		next := t.waiters.Front()
		if l.shedding() {
			next = t.waiters.Back()
		}
		s := t.waiters.Remove(next).(*Slot)
		l.waiting--
		l.grant(s)
		close(s.granted)
	}
}

func (l *Limiter) grant(s *Slot) {
	s.began, s.element = time.Now(), l.running.PushBack(s)
	s.light = s.began.Before(l.control.lightUntil)
	l.starts += s.began.UnixNano()
	s.tenant.running++
	l.starting++
	l.review(s.tenant)
}

func (l *Limiter) release(s *Slot) {
	if s.element == nil {
		return
	}
	if l.starts-s.began.UnixNano()*int64(l.running.Len()) >= 0 { // it began no later than the mean
		l.control.typical++
	}
	l.starts -= s.began.UnixNano()
	l.running.Remove(s.element)
	s.element = nil
	s.tenant.running--
	l.control.finished++
	l.review(s.tenant)
}

// review updates the tenant's turn after a change, and forgets an idle tenant.
func (l *Limiter) review(t *tenant) {
	switch ready := t.waiters.Len() > 0 && !l.atShare(t); {
	case ready && t.turn == nil:
		t.turn = l.turns.PushBack(t)
	case !ready && t.turn != nil:
		l.turns.Remove(t.turn)
		t.turn = nil
	}
	if t.running+t.waiters.Len() == 0 {
		delete(l.tenants, t.name)
		t.name = ""
		if len(l.spare) < maxSpare {
			l.spare = append(l.spare, t)
		}
	}
}
