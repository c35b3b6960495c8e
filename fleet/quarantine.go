package fleet

import (
	"context"
	"errors"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// Unquarantine lets a fleet open a quarantined tenant immediately. One more crash
// quarantines it again. A tenant that is not quarantined is no error.
func Unquarantine(ctx context.Context, c Cluster, fleet, tenant string) error {
	if err := validateName("name", fleet, 64); err != nil {
		return err
	}
	t := state.NewTable(fleet) // without members, so that every trial counts
	if err := state.Each(ctx, c, t.Prefix(keys.Trial), func(v tenure.View) { t.Put(v.Record, time.Time{}) }); err != nil {
		return err
	}
	s := t.Suspicion(tenant)
	if s.Crashes < state.QuarantineAfter {
		return nil
	}
	released := state.Note{Store: c, Fleet: fleet, Key: t.Trial(state.Operator, tenant, state.QuarantineAfter-1, time.Now())}
	if err := released.Write(ctx); err != nil {
		return err
	}
	return s.Clear(ctx, c, fleet)
}

// evidenceWait is how long an Open waits for its keys to be written. It then
// proceeds without them, because they serve availability and not safety.
const evidenceWait = time.Second

// A crashWatch is the state behind a replica's opening and trial keys.
type crashWatch struct {
	suspect chan struct{} // holds a token while a suspect tenant is on trial

	// The fleet's lock guards the rest.
	calls   int           // of Open and Warm that are running
	written chan struct{} // closed once the opening key is written; nil without a key
	keys    int           // opening keys so far
	round   time.Time     // when the first group of suspects opened
}

// quarantineError returns nil unless the tenant is quarantined. The caller holds the lock.
func (f *Fleet[T]) quarantineError(name string) error {
	if !f.table.InQuarantine(name, time.Now()) {
		return nil
	}
	until := f.table.Suspicion(name).Until.UTC().Format(time.RFC3339)
	return &tenure.UnavailableError{Key: f.keys.Tenant(name), Reason: "the tenant has crashed replicas and is quarantined until " + until}
}

// watchForCrash writes the evidence that remains if the process dies before done
// is called. Normally that is one key for all concurrent calls. After a crash each
// tenant gets a trial key, and tenants whose trial failed take turns, so that the
// next crash points to one of them. beforeTurn is called before such a wait.
func (f *Fleet[T]) watchForCrash(name string, beforeTurn func()) (done func(ran bool), err error) {
	f.mu.Lock()
	s, crashed, err := f.table.Suspicion(name), f.table.CrashedOpening(), f.quarantineError(name)
	f.mu.Unlock()
	if err != nil {
		return nil, err
	}
	endOpening := f.beginOpening()
	if s.Crashes == 0 && !crashed {
		return func(bool) { endOpening() }, nil
	}
	endTurn := func() {}
	if s.Crashes > 0 {
		beforeTurn()
		endTurn = f.awaitTurn(s.Crashes)
	}
	removeTrial := f.writeTrial(name, s.Crashes+1)
	return func(ran bool) {
		if !ran {
			s = state.Suspicion{} // the tenant has proved nothing
		}
		endOpening()
		f.work.Go(func() {
			defer endTurn()
			f.insist(func(ctx context.Context) error {
				return errors.Join(removeTrial(ctx), s.Clear(ctx, f.cfg.Cluster, f.cfg.Name))
			})
		})
	}, nil
}

// awaitTurn waits until no other suspect is on trial. Most first-time suspects are
// bystanders, so a slow one delays the next for Patience at most.
func (f *Fleet[T]) awaitTurn(crashes int) (end func()) {
	select {
	case f.crashWatch.suspect <- struct{}{}:
	case <-f.leaving.Done(): // nothing is opened any more
		return func() {}
	}
	free := sync.OnceFunc(func() { <-f.crashWatch.suspect })
	if crashes >= state.QuarantineAfter {
		return free
	}
	slow := time.AfterFunc(f.cfg.Patience, free)
	return func() { slow.Stop(); free() }
}

// writeTrial writes a trial key. One that would start a quarantine is a mark,
// because it must last for hours.
func (f *Fleet[T]) writeTrial(name string, number int) (remove func(context.Context) error) {
	key := f.keys.Trial(f.me, name, number, time.Now())
	if number < state.QuarantineAfter {
		return f.writeNote(key)
	}
	ctx, cancel := context.WithTimeout(f.leaving, evidenceWait)
	defer cancel()
	_ = state.Mark(ctx, f.cfg.Cluster, f.cfg.Name, key) // see evidenceWait
	return func(ctx context.Context) error { return state.Unmark(ctx, f.cfg.Cluster, f.cfg.Name, key) }
}

// writeNote writes a key that outlives a crash for some minutes.
func (f *Fleet[T]) writeNote(key string) (remove func(context.Context) error) {
	ctx, cancel := context.WithTimeout(f.leaving, evidenceWait)
	defer cancel()
	note := &state.Note{Store: f.cfg.Cluster, Fleet: f.cfg.Name, Key: key}
	_ = note.Write(ctx) // see evidenceWait
	return note.Remove
}

// beginOpening makes sure that this replica has an opening key until end is called.
func (f *Fleet[T]) beginOpening() (end func()) {
	w := &f.crashWatch
	f.mu.Lock()
	written := w.written
	if w.calls++; written == nil {
		written = make(chan struct{})
		w.written, w.keys = written, w.keys+1
		n := w.keys
		f.work.Go(func() { f.holdOpening(n, written) })
	}
	f.mu.Unlock()
	<-written
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		w.calls--
	}
}

// holdOpening keeps an opening key until it finds no call running.
func (f *Fleet[T]) holdOpening(n int, written chan<- struct{}) {
	note := state.Note{Store: f.cfg.Cluster, Fleet: f.cfg.Name, Key: f.keys.Opening(f.me, n)}
	proceed := sync.OnceFunc(func() { close(written) })
	for needed := true; needed; {
		ctx, cancel := context.WithTimeout(f.life, evidenceWait)
		_ = note.Write(ctx) // retried in the next round
		cancel()
		proceed()
		task.Sleep(f.life, time.Second)
		f.mu.Lock()
		if needed = f.crashWatch.calls > 0 && f.life.Err() == nil; !needed {
			f.crashWatch.written = nil
		}
		f.mu.Unlock()
	}
	f.noteOpened(n)
	f.insist(note.Remove)
}

// insist repeats a call while the cluster is unavailable, until the fleet closes.
func (f *Fleet[T]) insist(call func(context.Context) error) {
	for {
		ctx, cancel := f.work.Finishing()
		err := call(ctx)
		cancel()
		if !errors.Is(err, tenure.ErrUnavailable) || f.life.Err() != nil {
			return
		}
		task.Sleep(f.life, task.Retry)
	}
}
