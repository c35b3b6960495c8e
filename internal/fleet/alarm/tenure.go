package alarm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/exposition"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/task"
)

const (
	// firstRead is how long a tenant that has opened waits for a request to read its schedule.
	firstRead = 100 * time.Millisecond
	// tidyDelay is how long an outdated hint stays, or a failed read waits for the next one.
	tidyDelay = time.Second
	// ringSlice is how long one request keeps calling Alarm while more work is due.
	ringSlice = 100 * time.Millisecond
	// maxDelay limits a measured delay, so that a time in 1970 cannot overflow the metric's sum.
	maxDelay = 24 * time.Hour
	// jobsConfirmed is how long jobs must fail before the hint says so. A failure that the next
	// attempts resolve then costs no commit and raises no alert.
	jobsConfirmed = 15 * time.Second
)

var errStillDue = errors.New("the tenant's Alarm keeps returning nil while NextAlarm reports the same time; remove or reschedule the work in Alarm")

// tenureKey is the context key of the Tenure that calls NextAlarm or Alarm.
type tenureKey struct{}

// ownKey is the context key of the tenant to which the scheduler has sent a request.
type ownKey struct{}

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

	jobReturned        atomic.Bool
	jobFails           atomic.Bool // as NextAlarm reported last
	migrationsReported atomic.Bool

	open       context.Context // see untilClose; the scheduler's lock guards it
	cancelOpen context.CancelFunc
	requested  atomic.Bool // a request has ended since the timer was set

	started atomic.Uint64 // rounds
	turn    chan struct{} // serializes rounds, and guards the rest
	passed  uint64        // the number of the latest round that succeeded
	own     hint          // its time is never while the tenure has none
	written uint64        // attempts to write a hint
	due     instant       // what NextAlarm returned last
	dueNow  bool          // see reading.isNow
	failing bool          // what the hint should say about the jobs
	tidyAt  instant       // when to remove outdated hints
}

// Opened starts the timer of a tenant.
func (s *Scheduler) Opened(tenant string, epoch uint64, calls Callbacks) *Tenure {
	t := &Tenure{s: s, tenant: tenant, epoch: epoch, calls: calls, turn: make(chan struct{}, 1), own: hint{at: never}, due: never, tidyAt: never}
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.entry(tenant)
	e.tenure, e.timer = t, after(firstRead)
	e.lastEpoch = epoch
	e.outdated = false
	if e.failures+e.repeats == 0 || !e.entered { // a backoff for failed wakes has lost its cause
		e.notBefore = 0
	}
	s.update(e)
	return t
}

// Settle makes sure that the tenant wakes for the work that a finished request has
// scheduled or seen. The caller must call Sync afterwards: the schedule that Settle reads
// may lack work whose removal is not durable yet.
func (t *Tenure) Settle(ctx context.Context) error {
	if ctx.Value(ownKey{}) != t.tenant {
		t.requested.Store(true)
	}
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

// A reading is what NextAlarm has reported.
type reading struct {
	at instant
	// isDue is exact. Because at is rounded up, the result of time.Now() would never be due by it.
	isDue bool
	// isNow means that the time lies within the call, so its change is no sign of different work.
	isNow bool
}

func (t *Tenure) next(ctx context.Context) (reading, error) {
	var next time.Time
	began := time.Now()
	if err := task.Guard("NextAlarm", func() (err error) { next, err = t.calls.Next(context.WithValue(ctx, tenureKey{}, t)); return err }); err != nil {
		return reading{}, fmt.Errorf("NextAlarm: %w", err)
	}
	isDue := !next.IsZero() && !next.Round(0).After(time.Now()) // by the wall clock
	return reading{at: instantOf(next), isDue: isDue, isNow: isDue && !next.Before(began)}, nil
}

// round reads the schedule, sets the timer, and commits a hint if the time is earlier than
// the tenure's hint. With exact, it also replaces a hint that is early or misstates the jobs.
func (t *Tenure) round(ctx context.Context, exact bool) error {
	number := t.started.Add(1)
	next, err := t.next(ctx)
	if err == nil {
		t.due = next.at
		t.dueNow = next.isNow
		t.failing = t.jobFails.Load() && t.jobsKeepFailing()
		if t.s.Hints && (next.at < t.own.at || exact && (next.at > t.own.at || t.misstatesJobs())) {
			err = t.replaceHint(ctx, next.at)
		}
	}
	if err == nil {
		t.passed = number
	}
	if err != nil || t.misstatesJobs() {
		t.tidyAt = min(t.tidyAt, after(tidyDelay))
	}
	t.setTimer()
	return err
}

// jobsKeepFailing reports whether a failure has lasted, or will last, for jobsConfirmed.
func (t *Tenure) jobsKeepFailing() (confirmed bool) {
	t.withEntry(func(e *entry) {
		confirmed = e.jobsFailSince <= after(-jobsConfirmed) || t.due > after(jobsConfirmed) || slices.ContainsFunc(e.hints, hint.failing)
	})
	return confirmed
}

// misstatesJobs reports whether a job has begun or ceased to fail since the hint was written.
func (t *Tenure) misstatesJobs() bool {
	return t.own.at != never && t.own.failing() != t.failing
}

// withEntry changes the tenant's entry, unless the tenure has ended.
func (t *Tenure) withEntry(change func(*entry)) {
	s := t.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if e := s.entries[t.tenant]; e != nil && e.tenure == t {
		change(e)
		s.update(e)
	}
}

// setTimer also ends the backoff if the work that failed is no longer the next, and
// shortens it after a request.
func (t *Tenure) setTimer() {
	t.withEntry(func(e *entry) {
		if e.due != t.due && !t.dueNow && e.cancel == nil && e.failures+e.repeats > 0 {
			t.s.recovered(e)
		}
		if t.requested.Swap(false) {
			e.requested, e.notBefore = now(), min(e.notBefore, after(afterRequest))
		}
		e.due, e.timer = t.due, min(t.due, t.tidyAt)
	})
}

func (t *Tenure) replaceHint(ctx context.Context, at instant) error {
	t.written++
	h := hint{at: at, epoch: t.epoch, n: t.written}
	if t.failing {
		h.n += keys.FailingHint
	} else if t.jobFails.Load() {
		h.n += retryingHint
	}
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
		if err := t.round(ctx, sleeps || t.own.at <= now() || t.misstatesJobs()); err != nil {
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

// ring runs the work that is due, and reports whether it has left some for the next
// request. ctx is that of a request. retry means that the work has been attempted before.
func (t *Tenure) ring(ctx context.Context, retry bool, beginTrial func() error) (more bool, err error) {
	last := never
	for began := (time.Time{}); ; {
		var next reading
		if err := t.serialize(ctx, func() (err error) { next, err = t.next(ctx); return err }); err != nil {
			return false, err
		}
		switch {
		case next.at == last && next.at != never:
			return true, errStillDue
		case !next.isDue || time.Since(began) > ringSlice && last != never:
			return next.isDue, t.correct(ctx, false)
		case began.IsZero():
			if err := beginTrial(); err != nil {
				return false, err
			}
			began = time.Now()
			continue // the trial may have waited
		case !retry:
			t.s.Metrics.Delay.Observe(min(max(time.Since(time.UnixMilli(int64(next.at))), 0), maxDelay))
		}
		if err := t.call(context.WithValue(ctx, tenureKey{}, t), "Alarm", t.s.Timeout, &t.s.Metrics.Time, t.calls.Alarm); err != nil {
			return false, fmt.Errorf("the tenant's Alarm failed: %w", err)
		}
		last = next.at
	}
}

// call runs an Alarm call or a job. One that exceeds its timeout may have left the tenant in
// any state, or may ignore its context, so the tenant is reopened.
func (t *Tenure) call(ctx context.Context, name string, timeout time.Duration, took *exposition.Histogram, run func(context.Context) error) error {
	defer func(began time.Time) { took.Observe(time.Since(began)) }(time.Now())
	if timeout <= 0 {
		return task.Guard(name, func() error { return run(ctx) })
	}
	slow := fmt.Errorf("%s has not returned within its timeout of %v: %w", name, timeout, context.DeadlineExceeded)
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, slow)
	defer cancel()
	reopen := sync.OnceFunc(func() { t.s.Reopen(t.tenant, slow) })
	defer time.AfterFunc(timeout, reopen).Stop()
	err := task.Guard(name, func() error { return run(ctx) })
	if context.Cause(ctx) == slow {
		reopen() // before the request ends
		return slow
	}
	return err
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
	t.withEntry(func(e *entry) {
		e.tenure, e.timer = nil, never
		if t.open != nil {
			t.cancelOpen()
		}
		if !s.Hints && (e.cancel != nil || e.failures+e.repeats > 0) { // the failure itself may reopen the tenant
			e.keepUntil = after(reopenTime)
			time.AfterFunc(reopenTime+minRecheck, func() {
				s.mu.Lock()
				defer s.mu.Unlock()
				s.update(s.entry(t.tenant))
			})
		}
	})
}
