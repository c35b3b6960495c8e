package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// This file adapts the scenarios to a worker, which gets no requests. Its lines show the owners.

// bufferAdvice is for a worker whose lines arrive late or rarely.
const bufferAdvice = "If the program buffers its output, turn that off, as with python3 -u or stdbuf -oL"

// jobAdvice is for a worker whose lines may be those of jobs.
const jobAdvice = "For jobs that print their start and their end, let the group match a job's ID, and match the end with --done"

// fullBuffer is a number of lines that arrive together only if the program buffers them.
const fullBuffer = 20

// A worker is the [workload] of a program that [Config.Work] describes.
type worker struct {
	noTraffic
	*follower
	cfg   *Config
	fleet *supervisor
	stop  func() // ends the follower

	steady []string      // the keys that were worked on regularly before the first fault
	period time.Duration // between two lines of a key

	resumed time.Time     // This is when awaitResumed last succeeded.
	startup time.Duration // The program needed this long for its first line.
	longJob time.Duration // This is the length of the longest job before the first fault.
	redials bool          // See [traits].
}

func newWorker(fleet *supervisor) workload {
	c := fleet.cfg
	f := &follower{
		pattern: c.Work, done: c.Done, ofJobs: c.Once || c.Done != nil, rec: fleet.rec,
		tails: make(map[string]*tail), byKey: make(map[string]*progress), begun: make(map[string]bool),
	}
	w := &worker{follower: f, cfg: c, fleet: fleet}
	f.overflow = func() {
		_ = w.giveUp("the replicas printed more than %d lines of jobs or different keys, which is the limit of one run: lower the rate of the jobs, or shorten --duration", maxEntries)
	}
	w.stop = background(context.Background(), f.follow)
	return w
}

// giveUp ends the run, whose verdict cannot be valid.
func (w *worker) giveUp(format string, args ...any) error {
	return w.fleet.conclude(history.Event{Kind: history.Note, F: history.Inconclusive, Msg: fmt.Sprintf(format, args...)})
}

func (w *worker) started(r Replica) { w.begin(r) }
func (w *worker) close()            { w.stop() }
func (w *worker) traits() traits    { return traits{redials: w.redials} }

func (w *worker) describe(terms *history.Terms) {
	terms.Tells = append(terms.Tells, history.TellsWork)
	terms.Once = w.cfg.Once
	terms.Done = w.done != nil
	terms.Period = w.period
	switch {
	case len(w.steady) == 0: // the run has ended, and tests nothing
	case terms.Done:
		w.rec.untested("jobs that never run or never end, jobs shorter than %v, and rare overlaps shorter than %v", 3*pollTime, history.ShortestOverlap)
		w.rec.untested("overlaps after a pause or a delayed grant of the lock: the job's writes need a fencing token. Only --late-grants tests that a job refuses an expired grant")
		w.rec.untested("a job that releases another replica's lock: it shows only if the TTL is at least 1s and most jobs last over %v", history.ShortestOverlap+5*pollTime)
	case terms.Once:
		w.rec.untested("jobs that never run, and different jobs that run at the same time: --once looks only for repeated IDs, so it passes jobs without any lock. If a job prints a line at its end, match that with --done")
	default:
		w.rec.untested("overlaps shorter than about %v, and the worker's data: a proof needs three lines from each replica", max(3*w.period, history.ShortestOverlap+w.period).Round(10*time.Millisecond))
	}
	if terms.Done && !terms.Once {
		w.rec.untested("a job that runs twice: use --once")
	}
}

func (w *worker) carry(ctx context.Context, a *Arena, p *plan.Plan) error {
	defer background(ctx, w.rec.watchStalls)() // the work must resume after each scenario
	if err := a.runScenarios(ctx, p); err != nil {
		return err
	}
	if err := a.injectRandomFaults(ctx, p); err != nil {
		return err
	}
	w.rec.write(history.Event{Kind: history.Phase, F: history.PhaseLiveness})
	w.observe(ctx)
	if err := w.awaitResumed(ctx, time.Duration(p.Available)); err != nil {
		return err
	}
	return w.fleet.awaitSettled(ctx)
}

func (w *worker) play(ctx context.Context, t *attempt) error {
	switch t.scenario {
	case plan.LateWrite:
		return w.pauseInTurn(ctx, t)
	case plan.Overlap:
		return w.pauseStandbys(ctx, t)
	case plan.LateRenewal, plan.LostSession:
		w.aimAtLongJob(ctx, t)
	case plan.AcquireCrash:
		err := errors.Join(t.killInAcquire(ctx), t.healAll(ctx))
		w.awaitLines(ctx, w.steady, w.fleet.replicas, w.startup) // The start of all replicas does not count toward the time to resume.
		return err
	case plan.Waiters:
		return w.disturbWaiters(ctx, t)
	case plan.LostAcquire:
		return w.loseAcquires(ctx, t)
	case plan.LateGrant:
		return w.delayGrants(ctx, t)
	case plan.ServerOutage:
		return t.stopServers(ctx, func() {
			if w.done != nil { // An outage between a grant and the first line would make a correct job start late.
				w.runningJob(ctx, t, 0)
			}
		})
	}
	return scripts[t.scenario](t, ctx)
}

// until reports whether a condition is met within limit.
func until(ctx context.Context, limit time.Duration, met func() bool) bool {
	for end := time.Now().Add(limit); !met(); {
		if time.Now().After(end) || !nemesis.Sleep(ctx, pollTime) {
			return false
		}
	}
	return true
}

// study watches the worker before the first fault. It ends the run if the lines can prove nothing.
func (w *worker) study(ctx context.Context) error {
	withBatches := func(n int) []string {
		return w.keysWhere(func(_ string, p *progress) bool { return p.batches >= n })
	}
	unknown := func(format string, args ...any) history.Event {
		return history.Event{Kind: history.Note, F: history.Inconclusive, Msg: fmt.Sprintf(format, args...) + ". " + bufferAdvice}
	}
	defer w.fleet.waiting("lines that match --work", w.cfg.Start)()
	printed := until(ctx, w.cfg.Start, func() bool { return len(withBatches(1)) > 0 })
	w.startup = w.rec.now()
	connections := w.fleet.relays.Made()
	defer func() { w.redials = w.fleet.relays.Made()-connections > 2*int64(w.cfg.Replicas) }()
	if printed && w.done != nil {
		return w.studyJobs(ctx)
	}
	period, batch := time.Duration(0), 0
	for try := 0; printed && try < 4 && (period == 0 || period > w.cfg.TTL/3 || len(withBatches(history.SteadyLines)) == 0); try++ { // a stall or a handover can spoil one measurement
		period, batch = w.measure(func() { nemesis.Sleep(ctx, w.cfg.TTL) })
	}
	period = cmp.Or(period, w.cfg.TTL)
	w.period = min(period, w.cfg.TTL) // rarer lines prove no overlap
	w.steady = withBatches(history.SteadyLines)
	if rare := len(withBatches(1)) - len(w.steady); rare > 0 {
		w.rec.untested("%d keys with too few lines before the first fault: their work need not resume", rare)
	}
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case !printed:
		w.fleet.showLogs(w.fleet.replicas...)
		return w.fleet.conclude(unknown("no replica printed a line that matches %q within %v: compare the pattern with the logs in log/", w.pattern, w.cfg.Start))
	case len(w.steady) == 0:
		return w.fleet.conclude(unknown("the lines of each key arrived too rarely to show an owner: print one at least every %v, and pass --once if the group is a job's ID. %s", w.cfg.TTL/4, jobAdvice))
	case period > w.cfg.TTL/3 && (!w.ofJobs || batch > fullBuffer):
		w.rec.write(unknown("lines arrive only every %v, which can hide a second worker: print one at least every %v, or raise the program's TTL and --ttl to %v. %s",
			period.Round(pollTime), w.cfg.TTL/4, (4 * period).Round(100*time.Millisecond), jobAdvice))
	}
	return nil
}

// studyJobs lets some jobs finish without a fault, which could excuse their overlap.
func (w *worker) studyJobs(ctx context.Context) error {
	var finished bool
	period, batch := w.measure(func() {
		nemesis.Sleep(ctx, 2*w.cfg.TTL)
		finished = until(ctx, w.cfg.Start, w.hasFinishedJobs)
	})
	_, w.longJob = w.lengthRange()
	w.steady = []string{soleKey}
	w.period = min(cmp.Or(period, w.cfg.TTL), w.cfg.TTL/4) // overlaps show without further lines, so scenarios need not wait for them
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case !finished:
		w.fleet.showLogs(w.fleet.replicas...)
		return w.giveUp("fewer than %d jobs finished within %v: a line must match %q on the same replica and with the same ID as the job's start. Compare the pattern with the logs in log/, or run the jobs more often",
			history.SteadyLines, w.cfg.Start, w.done)
	case batch > fullBuffer && cmp.Or(period, w.cfg.TTL) > w.cfg.TTL/10:
		return w.giveUp("the lines of %d jobs arrive together, which hides when they ran. %s", batch, bufferAdvice)
	case w.cfg.Available > 0 && period > w.cfg.Available*2/3:
		return w.giveUp("a job starts only every %v, so the wait for the next one looks like work that does not resume: run the jobs more often, or raise --available to %v",
			period.Round(time.Second), (2*period + w.cfg.TTL).Round(time.Second))
	}
	return nil
}

// ownedBy returns the keys of which a replica has printed the last line.
func (w *worker) ownedBy(r Replica, _ []string) []string {
	return w.keysWhere(func(key string, p *progress) bool {
		return p.last.Node == r.Name && slices.Contains(w.steady, key)
	})
}

func (w *worker) stalled(_ context.Context, t *attempt) []string {
	if w.ofJobs { // jobs have no owner
		return w.steady
	}
	return w.ownedBy(t.victim, nil)
}

func (w *worker) awaitServed(ctx context.Context, m *aimer, _ []string, _ Replica) error {
	if w.done != nil && time.Since(w.resumed) < pollTime { // The previous scenario has just seen a job start.
		return nil
	}
	return w.awaitResumed(ctx, m.limit)
}

func (w *worker) verify(ctx context.Context, m *aimer, _ []string, _ Replica) error {
	w.observe(ctx)
	return w.awaitResumed(ctx, m.limit)
}

func (w *worker) watchRivals(ctx context.Context) error {
	w.observe(ctx)
	return nil
}

// awaitLines waits until one of some replicas has printed a further line for each key. It returns the
// keys that have had none.
func (w *worker) awaitLines(ctx context.Context, keys []string, from []Replica, limit time.Duration) (silent []string) {
	since := w.rec.now()
	until(ctx, limit, func() bool {
		silent = w.keysWhere(func(key string, p *progress) bool {
			return slices.Contains(keys, key) && !slices.ContainsFunc(from, func(r Replica) bool { return p.seen[r.Name] >= since })
		})
		return len(silent) == 0
	})
	return silent
}

// nextJob waits until one of some replicas starts a job, and returns the line of that start.
func (w *worker) nextJob(ctx context.Context, from []Replica, limit time.Duration) (start history.Event, found bool) {
	since := w.rec.now()
	found = until(ctx, limit, func() bool {
		start = w.lastStart()
		return start.T >= since && slices.Contains(names(from), start.Node)
	})
	return start, found
}

// aimAtLongJob waits for a job that has outlasted the short ones, if the lengths differ by more than a TTL.
// After an earlier fault, the checker could not tell a long job from a short one whose last line is late.
func (w *worker) aimAtLongJob(ctx context.Context, t *attempt) {
	shortest, _ := w.lengthRange()
	age := shortest + 2*history.ShortestOverlap
	if w.longJob < age+t.ttl {
		return
	}
	until(ctx, age+t.ttl, func() bool {
		job := w.lastStart()
		return w.isRunning(job) && w.rec.now()-job.T >= age
	})
	t.aimAt(t.fleet.named(w.lastStart().Node))
}

// observe waits long enough for a second worker to show.
func (w *worker) observe(ctx context.Context) {
	nemesis.Sleep(ctx, 4*w.period+2*history.ShortestOverlap)
}

// awaitResumed waits for work on every key. No fault may be active. Without that work it ends the run,
// a little after the limit, and the checker decides whether the machine can be the cause.
func (w *worker) awaitResumed(ctx context.Context, limit time.Duration) error {
	defer w.fleet.waiting("the work to resume", limit)()
	silent := w.awaitLines(ctx, w.steady, w.fleet.replicas, limit*5/4)
	if len(silent) == 0 || ctx.Err() != nil {
		w.resumed = time.Now()
		return nil
	}
	return w.giveUp("no replica resumed %s within %v", silent[0], limit)
}

// awaitTakeover waits for a line of each key from another replica. The fault then lasts beyond the victim's
// lease, which it may hold although others work, as for one job.
func (w *worker) awaitTakeover(ctx context.Context, t *attempt, keys []string, limit time.Duration) error {
	if len(keys) == 0 {
		return errNotOwner
	}
	if silent := w.awaitLines(ctx, keys, t.others, limit); len(silent) > 0 {
		return t.unserved(silent[0], t.victim, limit)
	}
	if t.scenario == plan.LateRenewal { // the victim is still running
		w.observe(ctx)
	}
	nemesis.Sleep(ctx, time.Until(t.hitAt.Add(t.ttl*5/4)))
	return nil
}

// pauseOwner pauses the victim until another replica works on its keys.
func (w *worker) pauseOwner(ctx context.Context, t *attempt) error {
	nemesis.Sleep(ctx, time.Duration(t.aimer.rng.Int64N(int64(w.period)+1))) // it has just printed a line
	if _, err := t.hold(ctx, t.victim); err != nil {
		return err
	}
	t.noteEpochs()
	defer t.expireSessions(ctx)()
	return t.takeOver(ctx, t.workload.stalled(ctx, t), t.limit)
}

// pauseJob lets a job end after it has lost its lock, and holds its successor's job open meanwhile.
// If the late job releases the successor's lock, a third job starts.
func (t *attempt) pauseJob(ctx context.Context, nextJob func(context.Context, []Replica, time.Duration) (history.Event, bool)) error {
	defer t.fleet.waiting("a job and its successor", 2*t.limit)()
	late, found := nextJob(ctx, t.fleet.replicas, t.limit)
	if !found {
		return errNotOwner
	}
	t.aimAt(t.fleet.named(late.Node))
	resume, err := t.hold(ctx, t.victim)
	if err != nil {
		return err
	}
	paused := t.rec.now()
	stopExpiry := t.expireSessions(ctx)
	successor, found := nextJob(ctx, t.others, t.limit)
	stopExpiry()
	if !found {
		return t.unserved(soleKey, t.victim, t.limit)
	}
	if lasted := successor.Sent - paused; lasted < t.ttl/2 {
		// The job had released its lock, or locks expire sooner than the TTL says. A held job would prove nothing.
		nemesis.Sleep(ctx, t.ttl*5/4-lasted)
		return nil
	}
	if _, err := t.holdJob(ctx, t.fleet.named(successor.Node), successor.Req); err != nil {
		return err
	}
	err = resume(ctx)
	nemesis.Sleep(ctx, min(successor.Sent-paused, t.ttl)/2)
	return err
}

// pauseInTurn is the late write of a worker. It takes the work from as many owners as there are
// replicas, and restarts none, so that it shows if former owners do not compete again.
func (w *worker) pauseInTurn(ctx context.Context, t *attempt) error {
	for range t.fleet.replicas {
		var missed error
		if w.done != nil {
			missed = t.pauseJob(ctx, w.nextJob)
		} else {
			missed = w.pauseOwner(ctx, t)
		}
		if err := t.aimAgain(ctx); err != nil {
			return err
		}
		if missed != nil {
			return missed
		}
	}
	return nil
}

// pauseStandbys is the overlap of a worker. The sessions of the waiting replicas expire in turn, before the
// owner's. That shows if they rely on a place in the queue that they have lost, or wait only for their predecessor.
func (w *worker) pauseStandbys(ctx context.Context, t *attempt) error {
	for _, r := range t.others {
		t.fleet.awaitSteady(ctx) // a replica that has exited must first rejoin the queue
		if _, err := t.hold(ctx, r); err != nil {
			return err
		}
		nemesis.Sleep(ctx, t.ttl*3/2)
		if err := t.aimAgain(ctx); err != nil {
			return err
		}
	}
	return w.pauseOwner(ctx, t)
}
