package fleet

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"example.com/tenure/internal/fleet/disk"
	"example.com/tenure/internal/fleet/load"
	"example.com/tenure/internal/fleet/placement"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

const (
	// pingEvery is the longest pause between two calls of Config.Ping. The replicas' calls are not
	// synchronized, so that one replica can soon confirm that the store works when another has lost it.
	pingEvery = 2 * time.Second
	// lostAfter limits a call of Ping. A replica has lost its store once no call has succeeded for that long.
	lostAfter = 5 * time.Second
	// confirmAfter is how long another replica's loss must last before a successful call
	// shows that the store itself is not at fault.
	confirmAfter = time.Second
	// recoveryTime is how long the replicas may take to notice the end of a shared outage.
	recoveryTime = 15 * time.Second
	// reviewEvery is how often a replica evaluates the results of Ping.
	reviewEvery = 500 * time.Millisecond
)

// pings holds the results of Config.Ping.
type pings struct {
	mu         sync.Mutex
	succeeded  time.Time // when the last successful call began
	unanswered time.Time // when the first call after that began, or zero
	err        error     // err is the result of the last call.
	slow       bool      // The last call has found a slow disk.
}

// pingStore calls Config.Ping until the fleet is closed. Calls never overlap.
func (f *Fleet[T]) pingStore(p *pings) {
	for ; f.life.Err() == nil; task.Rest(f.life, pingEvery) {
		began := time.Now()
		p.mu.Lock()
		if p.unanswered.IsZero() {
			p.unanswered = began
			p.err = context.DeadlineExceeded
		}
		p.mu.Unlock()
		ctx, cancel := context.WithTimeout(f.life, lostAfter)
		err := task.Guard("Ping", func() error { return f.cfg.Ping(ctx) })
		cancel()
		p.mu.Lock()
		p.err = err
		if err == nil || err == disk.ErrSlow {
			p.succeeded = began
			p.unanswered = time.Time{}
		}
		p.slow = err == disk.ErrSlow
		p.mu.Unlock()
		f.noteDisk(err)
	}
}

// noteDisk lists a failed disk as a problem in the status. Config.Check reports the failures of the store.
func (f *Fleet[T]) noteDisk(err error) {
	if errors.Is(err, disk.ErrFailed) {
		f.monitor.failures.Add(load.Failure{Kind: load.Store, Err: err})
	} else {
		f.monitor.failures.Resolve(load.Store, "", "")
	}
}

// watchStore announces that this replica has lost its store, or that it still reaches the store which another
// replica has lost. Tenants move only if both announcements exist.
func (f *Fleet[T]) watchStore() {
	p := new(pings)
	f.work.Go(func() { f.pingStore(p) })
	var announced string
	var lastTrouble time.Time // This is when this replica's calls of Ping were last failing or slow.
	var lastCalm time.Time    // This is the last time at which no replica had lost the store.
	for ; f.life.Err() == nil; task.Rest(f.life, reviewEvery) {
		var anyLost, vacates bool
		f.tenants.WithTable(func(t *state.Table) {
			anyLost = t.AnyLostStore()
			vacates = t.Vacates(t.Peer(f.me)) == placement.NoStore
		})
		f.tenants.SetStoreLost(vacates)
		now := time.Now()
		if !anyLost || lastCalm.IsZero() {
			lastCalm = now
		}
		verdict := ""
		p.mu.Lock()
		cause := p.err
		switch silence := now.Sub(cmp.Or(p.unanswered, now)); {
		case silence >= lostAfter:
			verdict = state.StoreLost
			lastTrouble = now
		case silence >= lostAfter/2 || p.slow:
			// This replica must not confirm that the store works, because another replica may only have
			// noticed the same outage earlier.
			lastTrouble = now
		case p.succeeded.Sub(lastCalm) > confirmAfter && now.Sub(lastTrouble) > recoveryTime:
			verdict = state.StoreReached
		}
		p.mu.Unlock()
		if verdict == announced {
			continue
		}
		switch {
		case verdict == state.StoreLost && errors.Is(cause, disk.ErrFailed):
			f.cfg.Logger.Warn("this replica's disk has failed; its tenants move if another replica is healthy", "error", cause)
		case verdict == state.StoreLost:
			f.cfg.Logger.Warn("this replica cannot reach the store; its tenants move if another replica can", "error", cause)
		case announced == state.StoreLost:
			f.cfg.Logger.Info("this replica can use the store and its disk again")
		}
		announced = verdict
		f.setAttr(state.AttrStore, verdict)
	}
}
