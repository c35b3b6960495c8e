package alarm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/fleet/task"
)

const (
	// firstRead is how long a tenant that has opened waits for a request to read its schedule.
	firstRead = 100 * time.Millisecond
	// tidyDelay is how long an outdated hint stays, or a failed read waits for the next one.
	tidyDelay = time.Second
	// ringSlice is how long one request keeps calling Alarm while more work is due.
	ringSlice = 100 * time.Millisecond
)

var errStillDue = errors.New("the tenant's Alarm returned nil, but NextAlarm reports the same time; remove or reschedule the work in Alarm")

// Callbacks are the service's functions for one open tenant.
type Callbacks struct {
	Next  func(context.Context) (time.Time, error)
	Alarm func(context.Context) error
	Sync  func(context.Context) error // may be nil
}

// A Tenure keeps the timer and the hint of one open tenant. It relies only on its own
// hint, because a paused predecessor may still remove one that it wrote.
type Tenure struct {
	s      *Scheduler
	tenant string
	epoch  uint64
	calls  Callbacks

	started atomic.Uint64 // rounds
	turn    chan struct{} // serializes rounds, and guards the rest
	passed  uint64        // the number of the latest round that succeeded
	own     hint          // its time is never while the tenure has none
	written uint64        // attempts to write a hint
	due     instant       // what NextAlarm returned last
	tidyAt  instant       // when to remove outdated hints
}

// Opened starts the timer of a tenant. The caller holds the lock.
func (s *Scheduler) Opened(tenant string, epoch uint64, calls Callbacks) *Tenure {
	t := &Tenure{s: s, tenant: tenant, epoch: epoch, calls: calls, turn: make(chan struct{}, 1), own: hint{at: never}, due: never, tidyAt: never}
	e := s.entry(tenant)
	e.tenure, e.timer = t, after(firstRead)
	if e.failures == 0 || !e.entered { // a backoff for failed wakes has lost its cause
		e.notBefore = 0
	}
	s.update(e)
	return t
}

// Settle makes sure that the tenant wakes for the work that a finished request has
// scheduled or seen. The caller must call Sync afterwards: the schedule that Settle reads
// may lack work whose removal is not durable yet.
func (t *Tenure) Settle(ctx context.Context) error {
	began := t.started.Load()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), t.s.Work.Patience) // the work stays scheduled if its client has left
	defer cancel()
	return t.serialize(ctx, func() error {
		if t.passed > began {
			return nil // that round began after the request's work
		}
		return t.round(ctx, false)
	})
}

func (t *Tenure) serialize(ctx context.Context, call func() error) error {
	select {
	case t.turn <- struct{}{}:
	case <-ctx.Done():
		return fmt.Errorf("wait for another call of NextAlarm: %w", ctx.Err())
	}
	defer func() { <-t.turn }()
	return call()
}

func (t *Tenure) next(ctx context.Context) (instant, error) {
	var next time.Time
	if err := task.Guard("NextAlarm", func() (err error) { next, err = t.calls.Next(ctx); return err }); err != nil {
		return never, fmt.Errorf("NextAlarm: %w", err)
	}
	return instantOf(next), nil
}

// round reads the schedule, sets the timer, and commits a hint if the time is earlier than
// the tenure's hint. With exact, it replaces the hint for a later time too.
func (t *Tenure) round(ctx context.Context, exact bool) error {
	number := t.started.Add(1)
	next, err := t.next(ctx)
	if err == nil {
		if t.due = next; t.s.Hints && (next < t.own.at || exact && next > t.own.at) {
			err = t.replaceHint(ctx, next)
		}
	}
	if err == nil {
		t.passed = number
	} else {
		t.tidyAt = min(t.tidyAt, after(tidyDelay))
	}
	t.setTimer()
	return err
}

// setTimer also ends the backoff if the work that failed is no longer the next.
func (t *Tenure) setTimer() {
	s := t.s
	s.Mu.Lock()
	defer s.Mu.Unlock()
	if e := s.entries[t.tenant]; e != nil && e.tenure == t {
		if e.due != t.due && e.cancel == nil && e.failures > 0 {
			s.recovered(e)
		}
		e.due, e.timer = t.due, min(t.due, t.tidyAt)
		s.update(e)
	}
}

func (t *Tenure) replaceHint(ctx context.Context, at instant) error {
	t.written++
	h := hint{at: at, epoch: t.epoch, n: t.written}
	if at != never {
		key := h.key(t.s.Keys, t.tenant)
		if err := write(ctx, t.s.Store, t.s.Keys, key); err != nil {
			return err
		}
		t.s.note(true, key)
	}
	t.own, t.tidyAt = h, min(t.tidyAt, after(tidyDelay))
	return nil
}

// correct leaves the tenant at most one hint. An early one is replaced only if it is due
// or the tenant sleeps, so that postponing work costs no commit.
func (t *Tenure) correct(ctx context.Context, sleeps bool) error {
	var outdated []hint
	err := t.serialize(ctx, func() error {
		if err := t.round(ctx, sleeps || t.own.at <= now()); err != nil {
			return err
		}
		outdated = slices.DeleteFunc(t.s.hintsUpTo(t.tenant, t.epoch), func(h hint) bool { return h == t.own })
		t.tidyAt = never
		t.setTimer()
		return nil
	})
	if err != nil || len(outdated) == 0 {
		return err
	}
	if t.calls.Sync != nil { // otherwise a crash could bring back work that has lost its hint
		if err := t.calls.Sync(ctx); err != nil {
			return err
		}
	}
	return t.s.remove(ctx, t.tenant, outdated)
}

// ring runs the work that is due. ctx is that of a request.
func (t *Tenure) ring(ctx context.Context) error {
	last := never
	for began := time.Now(); ; {
		var next instant
		if err := t.serialize(ctx, func() (err error) { next, err = t.next(ctx); return err }); err != nil {
			return err
		}
		switch {
		case next == last && next != never:
			return errStillDue
		case next > now() || time.Since(began) > ringSlice && last != never:
			return t.correct(ctx, false)
		}
		if err := task.Guard("Alarm", func() error { return t.calls.Alarm(ctx) }); err != nil {
			return fmt.Errorf("the tenant's Alarm failed: %w", err)
		}
		last = next
	}
}

// Close stops the timer. If the tenant goes to sleep, Close first corrects its hint, so
// that it neither wakes in vain nor keeps a record.
func (t *Tenure) Close(sleeps bool) {
	s := t.s
	if sleeps && s.Hints && s.Work.Life.Err() == nil {
		ctx, cancel := context.WithTimeout(s.Work.Life, s.Work.Patience/5)
		defer cancel()
		_ = t.correct(ctx, true) // an outdated hint causes a wake, which corrects it
	}
	s.Mu.Lock()
	defer s.Mu.Unlock()
	if e := s.entries[t.tenant]; e != nil && e.tenure == t {
		e.tenure, e.timer = nil, never
		s.update(e)
	}
}
