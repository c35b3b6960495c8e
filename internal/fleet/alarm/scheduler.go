package alarm

import (
	"cmp"
	"container/heap"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/keyspace"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/stats"
	"example.com/tenure/internal/fleet/task"
)

const (
	// clockCheck limits how long a step of the wall clock goes unnoticed.
	clockCheck = time.Minute
	// minRecheck is the shortest pause before another replica's due tenant is checked again.
	minRecheck = 50 * time.Millisecond
	// checkBatch limits the tenants that are checked, or the hints that are removed, in one batch.
	checkBatch = 256
	// stayAwake is how long a tenant with more due work stays open for its next call.
	stayAwake = time.Second
	// reopenTime is how long a backoff outlives the tenure of a tenant without hints.
	reopenTime = time.Minute
)

// ErrElsewhere is the result of Config.Do for a tenant that has left this replica.
var ErrElsewhere = errors.New("another replica is responsible for the tenant")

// A Config connects a scheduler to its replica.
type Config struct {
	Store   tenure.Store
	Keys    keys.Fleet
	Work    *task.Group
	Metrics *stats.Alarms
	Ready   <-chan struct{} // if not nil, no work starts before it is closed
	Hints   bool            // tenants sleep
	Limit   int             // of concurrent calls of Do that are younger than Patience
	Timeout time.Duration   // of a call of Alarm; 0 is none

	// Mine reports whether a request for the tenant would run here.
	Mine func(tenant string) bool
	// Do runs work as a background request, which does not count as hung within its timeout.
	Do func(ctx context.Context, tenant, route string, timeout time.Duration, work func(context.Context) error) error
	// Keep keeps a tenant from going to sleep until release is called.
	Keep func(tenant string) (release func())
	// Reopen closes a tenant, which then opens again.
	Reopen func(tenant string, cause error)
	// Trial writes the evidence that remains if a call crashes the process; see package crash.
	// first is true for a job that starts before any job of its tenure has returned.
	Trial func(ctx context.Context, tenant, call string, first bool) (done func(passed bool), err error)

	// The rest is called with the scheduler's lock held.

	// Busy reports whether an error of Do means that the replica lacks capacity.
	Busy func(error) bool
	// Report receives each failure, and nil once the tenant no longer fails here.
	Report func(tenant string, err error)
	// ReportJobs does the same for the tenant's jobs.
	ReportJobs func(tenant string, err error)
	// ReportMigrations receives what [ReportMigrations] does.
	ReportMigrations func(tenant string, err error)
}

// A Scheduler sends a background request to each tenant of its replica whose timer or hint is due.
// It is safe for concurrent use.
type Scheduler struct {
	Config
	changed chan struct{} // holds a token if more can be started

	mu      sync.Mutex
	entries map[string]*entry
	queue   queue
	running int
}

// An entry exists for each tenant that is open here or has a hint.
type entry struct {
	tenant    string
	hints     []hint
	tenure    *Tenure // nil unless the tenant is open here
	lastEpoch uint64  // of the latest tenure here
	timer     instant // the tenure's
	due       instant // the time of the work, as last read

	backoff
	notBefore         instant
	keepUntil         instant // it may be reopening
	failing, jobFails bool    // as reported
	jobsFailSince     instant
	outdated          bool               // the clock was set back, so the tenant must open again
	cancel            context.CancelFunc // of the request that is under way
	entered           bool               // that request has stopped waiting

	at    instant // its place in the queue
	index int     // in the queue, or -1
}

// New returns a scheduler. It starts no work before Run.
func New(cfg Config) *Scheduler {
	return &Scheduler{Config: cfg, changed: make(chan struct{}, 1), entries: make(map[string]*entry)}
}

// Put takes in a change of a hint's record. s may be nil.
func (s *Scheduler) Put(r tenure.Record) {
	if s != nil {
		s.note(r.Held && r.Owner != s.Keys.Remover(), r.Key)
	}
}

func (s *Scheduler) put(key string, exists bool) {
	if h, tenant, ok := parseHint(key); ok && s.Hints {
		e := s.entry(tenant)
		e.hints = slices.DeleteFunc(e.hints, func(other hint) bool { return other == h })
		if exists {
			e.hints = append(e.hints, h)
			if e.tenure == nil && h.at > now() {
				e.notBefore = 0 // another replica has rescheduled the work
			}
		}
		if exists && e.tenure == nil && h.epoch > e.lastEpoch {
			s.reportJobs(e, nil) // the replica that wrote the hint knows better
			e.outdated = false
		}
		s.update(e)
	}
}

// Replace takes in a listing of all hints. s may be nil.
func (s *Scheduler) Replace(listed []string) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.entries {
		e.hints = nil
	}
	for _, key := range listed {
		s.put(key, true)
	}
	for _, e := range s.entries {
		s.update(e)
	}
}

// Drop removes the hints of a tenant that does not exist. The caller holds its lease.
func (s *Scheduler) Drop(ctx context.Context, tenant string, epoch uint64) error {
	return s.remove(ctx, tenant, s.hintsUpTo(tenant, epoch))
}

// hintsUpTo returns the hints that the tenure of an epoch may remove.
func (s *Scheduler) hintsUpTo(tenant string, epoch uint64) []hint {
	s.mu.Lock()
	defer s.mu.Unlock()
	var hints []hint
	if e := s.entries[tenant]; e != nil {
		hints = slices.DeleteFunc(slices.Clone(e.hints), func(h hint) bool { return h.epoch > epoch })
	}
	return hints
}

func (s *Scheduler) remove(ctx context.Context, tenant string, hints []hint) error {
	for batch := range slices.Chunk(hints, checkBatch) {
		var names []string
		for _, h := range batch {
			names = append(names, h.key(s.Keys, tenant))
		}
		if err := keyspace.Unmark(ctx, s.Store, s.Keys.Remover(), names...); err != nil {
			return fmt.Errorf("remove the time of an alarm: %w", err)
		}
		s.note(false, names...)
	}
	return nil
}

// note takes in this replica's own changes before the watch reports them. Otherwise a
// tenant could wake in vain, or lose its entry and with it its backoff.
func (s *Scheduler) note(exist bool, names ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, key := range names {
		s.put(key, exist)
	}
}

// Run starts what is due until the replica closes.
func (s *Scheduler) Run() {
	if s.Ready != nil {
		select {
		case <-s.Ready:
		case <-s.Work.Life.Done():
		}
	}
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-timer.C:
		case <-s.changed:
		case <-s.Work.Life.Done():
			return
		}
		timer.Reset(s.startDue())
	}
}

// startDue returns how long nothing more can be started.
func (s *Scheduler) startDue() time.Duration {
	for range checkBatch {
		e, wait := s.nextDue()
		if e == nil {
			return wait
		}
		mine := s.Mine(e.tenant) // it takes the replica's lock, which comes before the scheduler's
		s.mu.Lock()
		switch {
		case e.index < 0 || e.at > now(): // it has changed meanwhile
		case mine:
			s.start(e)
		default:
			s.leaveToOthers(e)
			s.update(e)
		}
		s.mu.Unlock()
	}
	return 0
}

// nextDue returns an entry that can start, or how long there will be none.
func (s *Scheduler) nextDue() (*entry, time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.queue) == 0 || s.running >= s.Limit || s.Work.Life.Err() != nil || s.queue[0].at > after(clockCheck) {
		return nil, clockCheck
	}
	if e := s.queue[0]; e.at > now() {
		return nil, time.Until(time.UnixMilli(int64(e.at)))
	}
	return s.queue[0], 0
}

// run sends an entry's request. free ends its share of Limit.
func (s *Scheduler) run(ctx context.Context, e *entry, free func()) {
	slow := time.AfterFunc(s.Work.Patience, free) // long work must not block other tenants
	var release func()
	err := s.request(ctx, e.tenant, "Alarm", state.AlarmCall, 0, false, func(ctx context.Context, beginTrial func() error) error {
		s.mu.Lock()
		t, retry := e.tenure, e.failures+e.repeats > 0
		e.entered = true
		s.mu.Unlock()
		more, err := t.ring(ctx, retry, beginTrial)
		if more {
			release = s.Keep(e.tenant) // or it would sleep and wake between two batches
		}
		return err
	})
	slow.Stop()
	free()
	if err != nil && ctx.Err() == nil && !errors.Is(err, ErrElsewhere) && !errors.Is(err, errStillDue) {
		s.Metrics.Failures.Add(1)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.finish(e, err, ctx.Err() != nil)
	if release != nil {
		pause := time.Duration(max(e.notBefore-now(), 0)) * time.Millisecond
		time.AfterFunc(min(pause, stayAwake)+minRecheck, release)
	}
}

// request runs work as a background request. Once work has called beginTrial, a crash
// counts against the tenant's call until the request has ended. That includes Sync, because
// work that is not durable would be repeated, and each repetition would clear the evidence.
func (s *Scheduler) request(ctx context.Context, tenant, route, call string, timeout time.Duration, first bool, work func(ctx context.Context, beginTrial func() error) error) error {
	endTrial, passed := func(bool) {}, false
	defer func() { endTrial(passed) }()
	return task.Guard(route+" or Sync", func() error {
		return s.Do(ctx, tenant, route, timeout, func(ctx context.Context) error {
			err := work(ctx, func() error {
				done, err := s.Trial(ctx, tenant, call, first)
				if err == nil {
					endTrial = done
				}
				return cmp.Or(err, ctx.Err())
			})
			passed = ctx.Err() == nil
			return err
		})
	})
}

// The caller of every method below holds the lock.

// leaveToOthers checks a tenant again later, in case its replica dies or leaves.
func (s *Scheduler) leaveToOthers(e *entry) {
	overdue := time.Duration(min(max(now()-e.earliest(), 0), instant(4*s.Work.TTL.Milliseconds()))) * time.Millisecond
	e.notBefore = after(max(overdue/4, minRecheck))
	s.report(e, nil)
}

func (s *Scheduler) start(e *entry) {
	ctx, cancel := context.WithCancel(context.WithValue(s.Work.Life, ownKey{}, e.tenant))
	e.cancel, e.entered = cancel, false
	if e.failures+e.repeats == 0 {
		e.requested = 0 // this call sees all work so far
	}
	s.update(e)
	s.running++
	free := sync.OnceFunc(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.running--
		task.Signal(s.changed)
	})
	s.Work.Go(func() {
		defer cancel()
		s.run(ctx, e, free)
	})
}

func (s *Scheduler) finish(e *entry, err error, cancelled bool) {
	switch e.cancel = nil; {
	case err == nil:
		s.recovered(e)
		if e.earliest() <= now() && e.due > now() { // a hint of a later tenure
			s.leaveToOthers(e)
		}
	case cancelled || errors.Is(err, ErrElsewhere):
		s.leaveToOthers(e)
	case errors.Is(err, errStillDue):
		pause, stuck := e.repeated(e.due)
		e.notBefore = after(pause)
		if !stuck {
			err = nil
		}
		s.report(e, err)
	default:
		pause, reportable := e.failed(!e.entered && s.Busy(err))
		e.notBefore = after(pause)
		if reportable {
			s.report(e, err)
		}
	}
	s.update(e)
}

func (s *Scheduler) recovered(e *entry) {
	s.report(e, nil)
	e.backoff, e.notBefore = backoff{}, 0
}

func (s *Scheduler) report(e *entry, err error) {
	if err != nil || e.failing {
		s.Report(e.tenant, err)
	}
	e.failing = err != nil
}

func (s *Scheduler) reportJobs(e *entry, err error) {
	if err != nil || e.jobFails {
		s.ReportJobs(e.tenant, err)
	}
	if !e.jobFails {
		e.jobsFailSince = now()
	}
	e.jobFails = err != nil
}

func (s *Scheduler) entry(tenant string) *entry {
	e := s.entries[tenant]
	if e == nil {
		e = &entry{tenant: tenant, timer: never, due: never, index: -1}
		s.entries[tenant] = e
	}
	return e
}

// earliest returns the time of the first timer or hint. A sleeping tenant with a failing job
// is due immediately if this replica does not know the cause, as after a restart.
func (e *entry) earliest() instant {
	at := e.timer
	for _, h := range e.hints {
		if e.tenure == nil && (e.outdated || !e.jobFails && (h.failing() || h.postponed())) {
			return 0
		}
		at = min(at, h.at)
	}
	return at
}

// update queues, unqueues or drops an entry that has changed.
func (s *Scheduler) update(e *entry) {
	unused := e.tenure == nil && len(e.hints) == 0
	at := max(e.earliest(), e.notBefore)
	if e.cancel != nil {
		at = never
		if unused && !e.entered {
			e.cancel() // a wake would create a deleted tenant again
		}
	} else if unused && e.keepUntil <= now() {
		s.recovered(e)
		s.reportJobs(e, nil)
		delete(s.entries, e.tenant)
	}
	if e.index >= 0 && at != e.at {
		heap.Remove(&s.queue, e.index)
	}
	if e.index < 0 && at != never {
		e.at = at
		heap.Push(&s.queue, e)
		if e.index == 0 {
			task.Signal(s.changed)
		}
	}
}

// A queue is a heap of entries, the earliest first.
type queue []*entry

func (q queue) Len() int           { return len(q) }
func (q queue) Less(i, j int) bool { return q[i].at < q[j].at }

func (q queue) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].index, q[j].index = i, j
}

func (q *queue) Push(x any) {
	e := x.(*entry)
	e.index, *q = len(*q), append(*q, e)
}

func (q *queue) Pop() any {
	last := len(*q) - 1
	e := (*q)[last]
	e.index, *q = -1, slices.Delete(*q, last, last+1)
	return e
}
