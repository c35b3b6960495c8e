package crash

import (
	"context"
	"math/rand/v2"
	"time"

	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

const (
	// Tenants with splitAfter failed probations open in splitGroups groups, one after
	// the other. Failover alone does not separate them if only one replica runs.
	splitAfter  = 3
	splitGroups = 4
	// trialAfter is the number of failed probations that puts a sole suspect on trial.
	trialAfter = 4
)

// probationTime is how long after its Open a crash counts against a tenant. It shrinks with
// the TTL: a fleet that fails over quickly would otherwise take a few unrelated crashes for
// a loop, and delay healthy tenants for many TTLs.
func (w *Watch) probationTime() time.Duration {
	return 3 * min(w.Work.Patience, w.Work.TTL/2, 5*time.Second)
}

// BeginOpen is like Begin, but in a crash loop the evidence also covers
// the probation after Open. Once the lease has ended, slept reports whether the tenant
// served requests and then closed because it was idle.
func (w *Watch) BeginOpen(name string, lease *holder.Lease, slept func() bool, pause Pause) (done func(ran bool), err error) {
	w.Mu.Lock()
	trials, loop, err := w.Table.Suspicion(name), w.Table.CrashLoop(), w.QuarantineError(name)
	failed, alone := w.Table.FailedProbations(name)
	w.Mu.Unlock()
	switch {
	case err != nil:
		return nil, err
	case trials.Released || trials.Crashes >= state.QuarantineAfter || alone && failed.Crashes >= trialAfter:
		var endTurn func()
		pause(func() { endTurn = w.awaitTurn(state.QuarantineAfter) })
		remove := w.writeTrial(name, max(trials.Crashes+1, state.QuarantineAfter))
		trials.Keys = append(trials.Keys, failed.Keys...)
		return func(ran bool) {
			w.Work.Go(func() {
				defer endTurn()
				w.endProbation(lease, ran, slept, remove, trials)
			})
		}, nil
	case !loop && failed.Crashes == 0:
		return w.Begin(name, pause)
	case !alone && failed.Crashes >= splitAfter:
		pause(func() { task.Sleep(w.Leaving, time.Until(w.groupStart())) })
	}
	opened, err := w.Begin(name, pause)
	if err != nil {
		return nil, err
	}
	remove := w.writeNote(w.names.Probation(w.Me, name, failed.Crashes+1, time.Now()))
	return func(ran bool) {
		opened(ran)
		w.Work.Go(func() { w.endProbation(lease, ran, slept, remove, failed) })
	}, nil
}

// groupStart assigns a suspect to a group, and returns when that group opens. The choice
// is random: tenants open in much the same order after each crash, so taking turns
// would keep the same bystanders with the culprit.
func (w *Watch) groupStart() time.Time {
	w.Mu.Lock()
	defer w.Mu.Unlock()
	apart := w.probationTime() + evidenceWait
	if time.Since(w.round) > splitGroups*apart {
		w.round = time.Now()
	}
	return w.round.Add(time.Duration(rand.IntN(splitGroups)) * apart)
}

// endProbation removes a probation's key when its time is up or the lease has ended.
// The earlier evidence is cleared if this replica outlives that time, and the tenant
// was open throughout or slept. Otherwise a short Idle would never clear it.
func (w *Watch) endProbation(lease *holder.Lease, ran bool, slept func() bool, remove func(context.Context) error, earlier state.Suspicion) {
	end, passed := time.Now().Add(w.probationTime()), false
	if ran {
		select {
		case <-time.After(time.Until(end)):
			passed = true
		case <-lease.Done():
			passed = slept()
		case <-w.Work.Life.Done():
		}
	}
	if passed {
		w.Work.Go(func() {
			if task.Sleep(w.Work.Life, time.Until(end)); w.Work.Life.Err() == nil {
				w.Work.Insist(func(ctx context.Context) error { return earlier.Clear(ctx, w.Store, string(w.names)) })
			}
		})
	}
	w.Work.Insist(remove)
}

// noteOpened writes an opened key, and removes it after the probation time.
func (w *Watch) noteOpened(n int) {
	if w.Leaving.Err() != nil {
		return
	}
	remove := w.writeNote(w.names.Opened(w.Me, n))
	w.Work.Go(func() {
		task.Sleep(w.Leaving, w.probationTime())
		w.Work.Insist(remove)
	})
}
