package fleet

import (
	"context"
	"errors"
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

// probationTime is how long after its Open a crash counts against a tenant.
func (f *Fleet[T]) probationTime() time.Duration { return 3 * min(f.cfg.Patience, DefaultPatience) }

// watchOpen is like watchForCrash, but in a crash loop the evidence also covers
// the probation after Open.
func (f *Fleet[T]) watchOpen(name string, lease *holder.Lease, beforeWait func()) (done func(ran bool), err error) {
	f.mu.Lock()
	trials, loop, err := f.table.Suspicion(name), f.table.CrashLoop(), f.quarantineError(name)
	failed, alone := f.table.FailedProbations(name)
	f.mu.Unlock()
	switch {
	case err != nil:
		return nil, err
	case trials.Released || trials.Crashes >= state.QuarantineAfter || alone && failed.Crashes >= trialAfter:
		beforeWait()
		endTurn := f.awaitTurn(state.QuarantineAfter)
		remove := f.writeTrial(name, max(trials.Crashes+1, state.QuarantineAfter))
		trials.Keys = append(trials.Keys, failed.Keys...)
		return func(ran bool) {
			f.work.Go(func() {
				defer endTurn()
				f.endProbation(lease, ran, remove, trials)
			})
		}, nil
	case !loop && failed.Crashes == 0:
		return f.watchForCrash(name, beforeWait)
	case !alone && failed.Crashes >= splitAfter:
		beforeWait()
		task.Sleep(f.leaving, time.Until(f.groupStart()))
	}
	opened, err := f.watchForCrash(name, beforeWait)
	if err != nil {
		return nil, err
	}
	remove := f.writeNote(f.keys.Probation(f.me, name, failed.Crashes+1, time.Now()))
	return func(ran bool) {
		opened(ran)
		f.work.Go(func() { f.endProbation(lease, ran, remove, failed) })
	}, nil
}

// groupStart assigns a suspect to a group, and returns when that group opens. The choice
// is random: tenants open in much the same order after each crash, so taking turns
// would keep the same bystanders with the culprit.
func (f *Fleet[T]) groupStart() time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	w, apart := &f.crashWatch, f.probationTime()+evidenceWait
	if time.Since(w.round) > splitGroups*apart {
		w.round = time.Now()
	}
	return w.round.Add(time.Duration(rand.IntN(splitGroups)) * apart)
}

// endProbation waits for the end of a probation and removes its key. If the tenant
// was open throughout, it also clears the earlier evidence.
func (f *Fleet[T]) endProbation(lease *holder.Lease, ran bool, remove func(context.Context) error, earlier state.Suspicion) {
	var cleared state.Suspicion
	if ran {
		select {
		case <-time.After(f.probationTime()):
			cleared = earlier
		case <-lease.Done():
		case <-f.life.Done():
		}
	}
	f.insist(func(ctx context.Context) error {
		return errors.Join(remove(ctx), cleared.Clear(ctx, f.cfg.Cluster, f.cfg.Name))
	})
}

// noteOpened writes an opened key, and removes it after the probation time.
func (f *Fleet[T]) noteOpened(n int) {
	if f.leaves() {
		return
	}
	remove := f.writeNote(f.keys.Opened(f.me, n))
	f.work.Go(func() {
		task.Sleep(f.leaving, f.probationTime())
		f.insist(remove)
	})
}
