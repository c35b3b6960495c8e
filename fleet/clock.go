package fleet

import (
	"context"
	"fmt"
	"slices"
	"time"

	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/clocks"
	"example.com/tenure/internal/fleet/load"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// clockWait limits how long a new replica waits to compare a suspect clock with the others'.
const clockWait = time.Second

// startClock starts to compare this replica's clock with those of the other replicas. It runs before the
// first tenant opens, because a wrong clock could already harm that tenant.
func (f *Fleet[T]) startClock(ctx context.Context) {
	listed, err := clocks.List(ctx, f.cfg.Cluster, f.keys)
	f.work.Go(f.watchClock)
	disagrees := func(r clocks.Reading) bool { return !r.Confirms(f.clock.Now()) }
	if err != nil || slices.ContainsFunc(listed, disagrees) {
		task.Sleep(ctx, clockWait)
	}
}

// watchClock publishes this replica's clock, and acts on its offset, until the fleet is closed.
func (f *Fleet[T]) watchClock() {
	survey := time.NewTicker(surveyEvery)
	defer survey.Stop()
	var published *holder.Lease
	for f.life.Err() == nil {
		reading, due := f.clock.Review(read(f, runningOwners))
		f.reportClock(f.clock.Offset())
		if step := f.clock.Setback(); step > 0 {
			f.cfg.Logger.Warn("the host's clock was set back; jobs and alarms that were scheduled by it may be late by the step", "step", step.Round(time.Second))
			f.tenants.Alarms.ClockSetBack()
		}
		if due || published == nil || published.Err() != nil {
			published = f.publishClock(reading, published)
		}
		select {
		case <-survey.C:
		case <-f.clock.Changed():
		case <-f.life.Done():
		}
	}
}

func runningOwners(t *state.Table) map[string]bool {
	owners := make(map[string]bool)
	for _, p := range t.Running() {
		owners[p.Owner] = true
	}
	return owners
}

// publishClock replaces the previous reading. It returns nil if that has failed.
func (f *Fleet[T]) publishClock(r clocks.Reading, previous *holder.Lease) *holder.Lease {
	ctx, cancel := context.WithTimeout(f.life, f.cfg.TTL)
	defer cancel()
	lease, _ := f.holder.Acquire(ctx, r.Key(f.keys, f.me), task.Sign) // the next review tries again
	if previous != nil {
		f.work.ReleaseAll([]*holder.Lease{previous})
	}
	return lease
}

// reportClock lists a wrong clock as a problem. A replica whose clock is far off also gives up its tenants.
func (f *Fleet[T]) reportClock(offset time.Duration) {
	verdict := state.ClockRight
	if offset.Abs() > clocks.Slack {
		verdict = state.ClockWrong
	}
	f.setAttr(state.AttrClock, verdict)
	if offset.Abs() <= clocks.Tolerance {
		f.monitor.failures.Resolve(load.Clock, "", "")
		return
	}
	direction := "ahead of"
	if offset < 0 {
		direction = "behind"
	}
	err := fmt.Errorf("the clock of replica %s is %v %s the fleet's time; correct its host's clock", f.cfg.Replica, offset.Abs().Round(time.Minute), direction)
	f.monitor.failures.Add(load.Failure{Kind: load.Clock, Err: err})
}
