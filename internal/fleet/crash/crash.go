// Package crash finds the tenant that crashes replicas. A replica writes keys before it
// calls Open, Warm or Alarm and removes them afterwards, so the keys of a dead replica
// are evidence. Package state evaluates them.
package crash

import (
	"context"
	"errors"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keyspace"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

const (
	// evidenceWait is how long a call waits for a change of its keys. It then proceeds,
	// because they serve availability and not safety.
	evidenceWait = time.Second
	// refreshEvery is how often a trial replaces its key, whose time starts a quarantine.
	refreshEvery = 20 * time.Second
	// longestWait limits the wait for a turn, because an Alarm that has it may hang.
	longestWait = 10 * time.Minute
)

var errPassed = errors.New("the trial has passed")

// A Config connects a Watch to its replica.
type Config struct {
	Store    tenure.Store
	Keys     state.Keys
	Evidence func(tenant, call string) state.Evidence
	Work     *task.Group
	Me       string          // the replica's owner
	Leaving  context.Context // cancelled when the replica opens no more tenants
}

// A Watch writes one replica's evidence.
type Watch struct {
	Config
	turn  chan struct{} // holds a token while a suspect is on trial
	apart isolation

	mu      sync.Mutex
	calls   int           // that are running
	written chan struct{} // closed once the opening key is written; nil without a key
	keys    int           // opening keys so far
	round   time.Time     // when the first group of suspects opened
}

// New returns a Watch that has written nothing yet.
func New(cfg Config) *Watch { return &Watch{Config: cfg, turn: make(chan struct{}, 1)} }

// A Pause calls wait, and meanwhile gives up what other tenants need.
type Pause func(wait func())

// Begin is [Watch.BeginCall] for Warm.
func (w *Watch) Begin(name string, pause Pause) (done func(ran bool), err error) {
	return w.BeginCall(w.Leaving, name, "", false, pause)
}

// BeginCall writes the evidence that remains if the process dies before done is called.
// Normally that is one key for all concurrent calls. After a crash each call gets a trial.
//
// A job continues the count of its tenant's other jobs if it is a suspect itself, or if it is
// among the first of its tenure. Otherwise each job of a crashing backlog would start from zero.
func (w *Watch) BeginCall(ctx context.Context, name, call string, first bool, pause Pause) (done func(ran bool), err error) {
	e := w.Evidence(name, call)
	if e.Quarantine != nil {
		return nil, e.Quarantine
	}
	if e.Trials.Crashes == 0 && e.JobCrashes == 1 {
		pause = func(func()) {} // any kill of a busy replica interrupts some job
	}
	if first || e.Trials.Crashes > 0 {
		e.Trials.Crashes = max(e.Trials.Crashes, e.JobCrashes)
	}
	endOpening, endTrial := w.HoldOpening(), func(bool) {}
	if e.Crashed || e.Trials.Crashes > 0 || len(e.Trials.Keys) > 0 {
		if endTrial, err = w.trial(ctx, name, call, e.Trials, pause); err != nil {
			endOpening()
			return nil, err
		}
	}
	return func(ran bool) { endOpening(); endTrial(ran) }, nil
}

// trial holds a trial key until end is called, which clears the failed trials if this one
// has passed. Suspects take turns, so that the next crash points to one of them.
func (w *Watch) trial(ctx context.Context, name, call string, failed state.Suspicion, pause Pause) (end func(passed bool), err error) {
	endTurn := func() {}
	if failed.Crashes > 0 {
		pause(func() { endTurn = w.awaitTurn(ctx, failed.Crashes) })
		if err := w.Evidence(name, call).Quarantine; err != nil { // the other suspects have been cleared
			endTurn()
			return nil, err
		}
	}
	write := func(mark bool) (remove func()) {
		return w.write(state.CallTrial(w.Keys, w.Me, name, call, failed.Crashes+1, time.Now()), mark)
	}
	remove := write(failed.Crashes > 0)
	running, stop := context.WithCancelCause(w.Work.Life)
	cleanup := w.Work.Call("a trial", func() error {
		defer endTurn()
		for task.Sleep(running, refreshEvery); running.Err() == nil; task.Sleep(running, refreshEvery) {
			outdated := remove
			remove = write(true) // a note would not outlast the next trial of so long a call
			outdated()
		}
		remove()
		if context.Cause(running) == errPassed {
			w.clear(failed)
			if failed.Crashes > 0 {
				w.awaitCleared(name, call)
			}
		}
		return nil
	})
	return func(passed bool) {
		if passed {
			stop(errPassed)
		}
		stop(nil)
		if failed.Crashes > 0 || call == "" { // or a kill just after the call, as by the first request, would count against it
			cleanup.WaitFor(evidenceWait)
		}
	}, nil
}

// awaitCleared waits until this replica has seen that a call has no failed trial. The next
// suspect may be the only one left, and must find itself quarantined instead of running.
func (w *Watch) awaitCleared(name, call string) {
	await(w.Work.Life, evidenceWait, func() bool { return w.Evidence(name, call).Trials.Crashes == 0 })
}

// awaitTurn waits until no other suspect is on trial. Most first-time suspects are healthy,
// so they proceed without the turn after Patience.
func (w *Watch) awaitTurn(ctx context.Context, crashes int) (end func()) {
	limit := longestWait
	if crashes < state.QuarantineAfter {
		limit = w.Work.Patience
	}
	select {
	case w.turn <- struct{}{}:
		return func() { <-w.turn }
	case <-time.After(limit):
	case <-ctx.Done():
	}
	return func() {}
}

// write writes a key that outlives a crash: a mark for hours, or a note for some minutes.
func (w *Watch) write(key string, mark bool) (remove func()) {
	ctx, cancel := context.WithTimeout(w.Work.Life, evidenceWait)
	defer cancel()
	note := &keyspace.Note{Store: w.Store, Fleet: string(w.Keys), Key: key}
	if !mark {
		_ = note.Write(ctx) // see evidenceWait
		return func() { w.Work.Insist(note.Remove) }
	}
	_ = keyspace.Mark(ctx, w.Store, note.Fleet, key)
	return func() {
		w.Work.Insist(func(ctx context.Context) error { return keyspace.Unmark(ctx, w.Store, note.Fleet, key) })
	}
}

func (w *Watch) clear(s state.Suspicion) {
	w.Work.Insist(func(ctx context.Context) error { return s.Clear(ctx, w.Store, string(w.Keys)) })
}

// HoldOpening makes sure that this replica has an opening key until end is called.
func (w *Watch) HoldOpening() (end func()) {
	w.mu.Lock()
	written := w.written
	w.calls++
	if written == nil {
		written = make(chan struct{})
		w.written, w.keys = written, w.keys+1
		n := w.keys
		w.Work.Go(func() { w.keepOpening(n, written) })
	}
	w.mu.Unlock()
	<-written
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.calls--
	}
}

// keepOpening keeps an opening key until it finds no call running.
func (w *Watch) keepOpening(n int, written chan<- struct{}) {
	note := keyspace.Note{Store: w.Store, Fleet: string(w.Keys), Key: w.Keys.Opening(w.Me, n)}
	proceed := sync.OnceFunc(func() { close(written) })
	for needed := true; needed; {
		ctx, cancel := context.WithTimeout(w.Work.Life, evidenceWait)
		_ = note.Write(ctx) // retried in the next round
		cancel()
		proceed()
		task.Tick(w.Work.Life, time.Second)
		w.mu.Lock()
		if needed = w.calls > 0 && w.Work.Life.Err() == nil; !needed {
			w.written = nil
		}
		w.mu.Unlock()
	}
	if w.Leaving.Err() == nil {
		remove := w.write(w.Keys.Opened(w.Me, n), false)
		w.Work.Go(func() { task.Sleep(w.Leaving, w.ProbationTime()); remove() })
	}
	w.Work.Insist(note.Remove)
}
