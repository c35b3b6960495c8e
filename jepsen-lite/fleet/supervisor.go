package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/procs"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/relay"
)

// This file does what a platform does for each replica. It starts and stops the replica,
// restarts it after an exit, and keeps requests from it until it is ready.

const (
	restartDelay   = 250 * time.Millisecond // doubles with each exit of a crash loop
	steadyTime     = 5 * time.Second        // a process that lives longer is not in a crash loop
	crashLoopExits = 5
)

// errNotReady is the result of a request that was not sent.
var errNotReady = fmt.Errorf("%w: the replica is not ready", ErrRefused)

// The stages of a replica. A paused replica keeps its stage.
const (
	stopped int32 = iota
	starting
	serving
	stopping
)

// A supervisor owns the replicas of a run, and the relays between them.
type supervisor struct {
	cfg    *Config
	rec    *recorder
	relays *relay.Net
	faults faultLog

	beforeStart func(Replica)                  // see [workload.started]
	sockets     func() map[procs.Socket]string // see [supervisor.identify]
	releases    []func()                       // give the replicas' ports back
	servers     []Replica                      // describe those of [Config.Servers] that have been started
	created     int                            // the number of replicas that the fleet has had
	asking      sync.WaitGroup                 // requests that nobody waits for
	blaming     sync.Mutex                     // lets only the first replica that cannot start show its log

	formed    atomic.Bool // the first replicas have become ready
	allListen atomic.Bool // a replica that runs also listens
	detached  atomic.Bool // the replicas run in the background

	alive context.Context         // cancelled by fail and by Close
	fail  context.CancelCauseFunc // ends the run

	mu       sync.Mutex
	replicas []Replica // see [supervisor.setReplicas]
	members  map[string]*member
}

func newSupervisor(c *Config, relays *relay.Net) *supervisor {
	s := &supervisor{cfg: c, rec: newRecorder(), relays: relays, members: make(map[string]*member)}
	s.alive, s.fail = context.WithCancelCause(context.Background())
	s.sockets = procs.Share(s.socketOwners)
	return s
}

// A member is the state of one replica across its processes.
type member struct {
	stage      atomic.Int32
	launchedAt atomic.Int64              // the run's time at its last start
	revived    atomic.Pointer[time.Time] // of its last exit or restart, unless a fault has restarted it since
	unready    atomic.Pointer[error]     // the last failure of its readiness check
	anonymous  atomic.Int64              // the messages to it from callers that were not identified

	requests map[context.Context]context.CancelFunc // those in flight, under [supervisor.mu]

	// These belong to the supervisor while it runs, and otherwise to the caller of unwatch.
	stopWatching func()
	launched     bool // it must be killed at the end
	started      time.Time
	exit         error // how the current process has exited
	disturbed    bool  // a fault can explain its exit
	loops        int   // the early exits in a row that no fault explains
}

func (s *supervisor) member(r Replica) *member {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.members[r.Name] == nil {
		s.members[r.Name] = &member{stopWatching: func() {}, requests: make(map[context.Context]context.CancelFunc)}
	}
	return s.members[r.Name]
}

// watch starts the supervisor of a replica.
func (s *supervisor) watch(r Replica) {
	m := s.member(r)
	if !m.launched {
		return
	}
	m.stopWatching = background(s.alive, func(ctx context.Context) {
		if err := s.supervise(ctx, r); err != nil {
			s.fail(err)
		}
	})
}

// unwatch stops the supervisor of a replica, so that the caller can control the replica.
func (s *supervisor) unwatch(r Replica) *member {
	m := s.member(r)
	m.stopWatching()
	return m
}

func (s *supervisor) supervise(ctx context.Context, r Replica) error {
	m := s.member(r)
	for nemesis.Sleep(ctx, retryWait/2) {
		m.disturbed = m.disturbed || s.faults.disturb(r.Name)
		if s.hasExited(r) {
			if err := s.revive(ctx, s.named(r.Name)); err != nil {
				return err
			}
		} else if m.stage.Load() == starting && s.isReady(ctx, r) {
			m.stage.Store(serving)
		}
	}
	return nil
}

func (s *supervisor) isReady(ctx context.Context, r Replica) bool {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeout)
	defer cancel()
	var err error
	if s.cfg.Ready != nil {
		err = s.cfg.Ready(ctx, r)
	} else if s.allListen.Load() && !listens(ctx, r) {
		err = fmt.Errorf("it does not listen at %s", r.Listen[0])
	}
	s.member(r).unready.Store(&err)
	return err == nil
}

// errExitedWith0 stands for the nil status of a [Watcher].
var errExitedWith0 = errors.New("exit status 0")

// hasExited reports whether a replica has exited by itself, and records each such exit once.
func (s *supervisor) hasExited(r Replica) bool {
	m := s.member(r)
	watcher, ok := s.cfg.Adapter.(Watcher)
	if m.exit != nil || !ok {
		return m.exit != nil
	}
	exited, status := watcher.Exited(r)
	if !exited {
		return false
	}
	if status == nil {
		// The command may only have started the replica, as "docker run -d" does.
		if s.detached.Load() || !s.faults.any() || listens(context.Background(), r) {
			s.detached.Store(true)
			return false
		}
		status = errExitedWith0
	}
	now := time.Now()
	m.exit = status
	m.revived.Store(&now)
	m.stage.CompareAndSwap(serving, starting)
	if m.disturbed || now.Sub(m.started) > steadyTime {
		m.loops = 0
	} else {
		m.loops++
	}
	s.rec.write(history.Event{Kind: history.Note, F: history.Exited, Node: r.Name, Msg: status.Error()})
	return true
}

// revive restarts a replica that has exited, unless that exit ends the run.
func (s *supervisor) revive(ctx context.Context, r Replica) error {
	m := s.member(r)
	switch {
	case !s.faults.any() && m.exit.Error() == errExitedWith0.Error():
		return fmt.Errorf("%s exited unexpectedly (%v): see %s. If the command starts it in the background, pass --kill", r.Name, m.exit, r.Log)
	case !s.faults.any():
		return fmt.Errorf("%s exited unexpectedly (%v): see %s", r.Name, m.exit, r.Log)
	case m.loops >= crashLoopExits:
		return s.cannotStart(r, fmt.Sprintf("is in a crash loop: it exited %d times in a row without a new fault (%v)", m.loops, m.exit))
	case !nemesis.Sleep(ctx, restartDelay<<m.loops):
		return nil
	}
	_ = s.cfg.Adapter.Kill(s.alive, r) // removes what is left, and reports the exit again
	m.launched = false
	if err := s.launch(s.alive, r); err != nil {
		return err
	}
	now := time.Now()
	m.revived.Store(&now)
	return nil
}

func (s *supervisor) launch(ctx context.Context, r Replica) error {
	m := s.member(r)
	if s.formed.Load() { // before that, formCluster checks the readiness
		m.stage.Store(starting)
	} else {
		m.stage.Store(serving)
	}
	if s.cfg.Ready != nil {
		s.cancelRequests(m)
	}
	s.beforeStart(r)
	hindered := s.faults.disturb(r.Name)
	err := s.cfg.Adapter.Start(ctx, r)
	if err != nil && s.faults.any() && ctx.Err() == nil && !isForkError(err) {
		if hindered || s.faults.disturb(r.Name) {
			return s.conclude(history.Event{Kind: history.Note, F: history.Inconclusive, Msg: fmt.Sprintf(
				"%s did not start during another fault (%v): let the adapter's Start return without waiting for servers or peers", r.Name, err)})
		}
		return s.cannotStart(r, fmt.Sprintf("did not start again (%v)", err))
	}
	if err != nil {
		return fmt.Errorf("start %s: %w", r.Name, err)
	}
	m.launchedAt.Store(int64(s.rec.now()))
	m.launched = true
	m.started = time.Now()
	m.exit = nil
	m.disturbed = false
	return nil
}

// isForkError reports whether the host could not run a program, which is no fault of that program.
func isForkError(err error) bool {
	var failure *fs.PathError
	return errors.Is(err, exec.ErrNotFound) || errors.As(err, &failure) && failure.Op == "fork/exec"
}

// A conclusion ends a run early. It is no failure of the harness: the history has the verdict.
type conclusion string

func (c conclusion) Error() string { return string(c) }

func isConclusion(err error) bool { return errors.As(err, new(conclusion)) }

// conclude records an event that decides the verdict, and ends the run.
func (s *supervisor) conclude(e history.Event) error {
	err := conclusion(strings.TrimSpace(e.Node + " " + e.Msg))
	if s.alive.Err() == nil {
		s.rec.write(e)
		s.fail(err)
	}
	return err
}

// cannotStart ends the run with a violation, because a replica has not returned after a fault.
func (s *supervisor) cannotStart(r Replica, problem string) error {
	s.blaming.Lock()
	defer s.blaming.Unlock()
	if s.alive.Err() == nil {
		s.showLogs(r)
	}
	return s.conclude(history.Event{Kind: history.Breach, Node: r.Name, Msg: problem + ": see " + r.Log})
}

// showLogs reports the end of each log.
func (s *supervisor) showLogs(replicas ...Replica) {
	for _, r := range replicas {
		for line := range strings.Lines(cmp.Or(procs.LastLines(r.Log), " it is empty")) {
			s.cfg.Logf("log of %s:%s", r.Name, strings.TrimSuffix(line, "\n"))
		}
	}
}

func (s *supervisor) start(ctx context.Context, r Replica) error {
	m := s.unwatch(r)
	m.loops = 0
	m.revived.Store(nil)
	if err := s.launch(ctx, r); err != nil {
		return err
	}
	s.watch(r)
	return nil
}

// kill kills a replica if it runs.
func (s *supervisor) kill(ctx context.Context, r Replica) error {
	m := s.unwatch(r)
	if !m.launched {
		return nil
	}
	exited := s.hasExited(r) && s.faults.any()
	err := s.cfg.Adapter.Kill(ctx, r)
	if errors.Is(err, errors.ErrUnsupported) {
		s.watch(r)
		return err
	}
	m.launched = false
	m.stage.Store(stopped)
	if exited {
		return nil
	}
	return err
}

// terminate stops a replica gracefully, and kills it if it still runs after the grace period.
func (s *supervisor) terminate(ctx context.Context, r Replica) (killed bool, err error) {
	m := s.unwatch(r)
	if s.hasExited(r) {
		return false, s.kill(ctx, r)
	}
	before := m.stage.Swap(stopping)
	grace, cancel := context.WithTimeout(ctx, s.cfg.Grace)
	defer cancel()
	err = s.cfg.Adapter.(Terminator).Terminate(grace, r)
	if err != nil && grace.Err() == nil {
		m.stage.Store(before)
		s.watch(r)
		return false, fmt.Errorf("stop %s: %w", r.Name, err)
	}
	for err == nil && listens(ctx, r) { // the signal may have reached only a wrapper
		nemesis.Sleep(grace, retryWait)
		err = grace.Err()
	}
	killed = err != nil
	m.stage.Store(stopped)
	err = s.cfg.Adapter.Kill(ctx, r) // it may fail for a replica that has exited
	if err != nil && listens(ctx, r) {
		return killed, fmt.Errorf("kill %s: %w", r.Name, err)
	}
	m.launched = false
	return killed, nil
}

// pause pauses a replica. One that exits meanwhile stays down until resume.
func (s *supervisor) pause(ctx context.Context, r Replica) error {
	s.unwatch(r).disturbed = true
	err := s.unlessExited(r, s.cfg.Adapter.Pause(ctx, r))
	if err != nil {
		s.watch(r)
	}
	return err
}

func (s *supervisor) resume(ctx context.Context, r Replica) error {
	s.unwatch(r)
	defer s.watch(r)
	return s.unlessExited(r, s.cfg.Adapter.Resume(ctx, r))
}

// unlessExited drops the error of a signal to a replica that has exited.
func (s *supervisor) unlessExited(r Replica, err error) error {
	if err == nil || errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	time.Sleep(retryWait) // until the adapter has noticed the exit
	if s.hasExited(r) {
		return nil
	}
	return err
}

// admits reports whether a replica may get requests. A load balancer that follows [Config.Ready]
// sends none to a starting replica, but learns late that one is stopping.
func (s *supervisor) admits(r Replica) bool {
	if s.cfg.Ready == nil {
		return true
	}
	stage := s.member(r).stage.Load()
	return stage == serving || stage == stopping
}

// requestContext limits a request to a replica. Call it before admits, so that a restart either
// cancels the request or refuses it.
func (s *supervisor) requestContext(ctx context.Context, r Replica) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeout)
	m := s.member(r)
	s.mu.Lock()
	defer s.mu.Unlock()
	m.requests[ctx] = cancel
	return ctx, func() {
		cancel()
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(m.requests, ctx)
	}
}

// cancelRequests cancels the requests to a replica's previous process. One that is still connecting,
// as after a full backlog, would reach the next process before that is ready.
func (s *supervisor) cancelRequests(m *member) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, cancel := range m.requests {
		cancel()
	}
}

// awaitReady waits until every replica that has been started is ready. No fault may be active.
func (s *supervisor) awaitReady(ctx context.Context) error {
	// In some services, only the leader listens.
	if !s.allListen.Load() && !slices.ContainsFunc(s.replicas, func(r Replica) bool { return !listens(ctx, r) }) {
		s.allListen.Store(true)
	}
	var last Replica
	var polled time.Duration // less than the time that has passed, if the harness was not scheduled
	err := s.awaitSuccess(ctx, "readiness after a start", func(_ context.Context, r Replica) error {
		last = r
		polled += 2 * retryWait
		m := s.member(r)
		if m.stage.Load() != starting {
			return nil
		}
		if err := m.unready.Load(); err != nil && *err != nil {
			return *err
		}
		return errors.New("not ready")
	}, s.replicas)
	if err != nil && ctx.Err() == nil && polled < s.cfg.Start*4/5 {
		return s.conclude(history.Event{Kind: history.Note, F: history.Inconclusive, Msg: fmt.Sprintf("the machine is overloaded: %v", err)})
	}
	if err != nil && ctx.Err() == nil {
		return s.cannotStart(last, fmt.Sprintf("was not ready within %v of its start (%v)", s.cfg.Start, errors.Unwrap(err)))
	}
	return err
}

// awaitSteady waits until the replicas that have exited stay up, so that a crash loop shows.
func (s *supervisor) awaitSteady(ctx context.Context) {
	unsteady := func(r Replica) bool {
		since := s.member(r).revived.Load()
		return since != nil && time.Since(*since) < steadyTime
	}
	for end := time.Now().Add(s.cfg.Start); slices.ContainsFunc(s.replicas, unsteady) && time.Now().Before(end) && nemesis.Sleep(ctx, retryWait); {
	}
}

// awaitSettled ends a run. It waits until no replica is in a crash loop, and all are ready.
func (s *supervisor) awaitSettled(ctx context.Context) error {
	s.awaitSteady(ctx)
	return s.awaitReady(ctx)
}
