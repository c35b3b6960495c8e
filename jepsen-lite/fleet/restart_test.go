package fleet

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

func TestEarlyExitHealsOtherFaultsBeforeARestart(t *testing.T) {
	supervised(t, errStatus, func(t *testing.T, s *target, service *mortal, r Replica) {
		try := testAttempt(s.arena, plan.Crash, time.Second, time.Second, "k")
		var starts []int // at the end of each partition
		partition := func() {
			try.healOnce(try.record(plan.Partition, []string{"r1>db"}), func(context.Context) error {
				starts = append(starts, service.count())
				return nil
			})
		}
		partition()
		_, err := try.inject(t.Context(), plan.Fault{Kind: plan.KillHolder, Targets: []string{r.Name}})
		partition()
		err = errors.Join(err, try.finish(t.Context()))
		if err != nil || !slices.Equal(starts, []int{1, 1}) || service.count() != 2 {
			t.Errorf("the partitions ended after %v of %d starts: %v", starts, service.count(), err)
		}
	})
}

// hindrances are faults, with their targets, that can keep r1 from starting.
var hindrances = map[string]string{plan.Partition: "r1>db", plan.Slow: "r1>db", plan.KillHolder: "r2", plan.PauseHolder: "r2"}

// The replica of these tests never listens.
func TestSilentReplicaIsBlamedOnlyWithoutAnotherFault(t *testing.T) {
	supervised(t, errStatus, func(t *testing.T, s *target, _ *mortal, r Replica) {
		injectFault(s, plan.KillHolder, r.Name)
		_ = s.Start(t.Context(), r.Name)
		expectBreach(t, s, "does not listen")
	})
	for kind, hit := range hindrances {
		supervised(t, errStatus, func(t *testing.T, s *target, _ *mortal, r Replica) {
			s.fleet.unwatch(r)
			s.cfg.Ready = nil
			s.fleet.allListen.Store(true)
			restarted := injectFault(s, plan.KillHolder, r.Name)
			time.AfterFunc(s.cfg.Start-time.Second, injectFault(s, kind, hit))
			if err := s.Start(t.Context(), r.Name); err != nil {
				t.Fatalf("after a %s: %v", kind, err)
			}
			restarted()
			_ = s.fleet.awaitReady(t.Context())
			expectBreach(t, s, "does not listen")
		})
	}
}

func TestExitsDuringAFaultAreNoCrashLoop(t *testing.T) {
	for kind, hit := range hindrances {
		supervised(t, errStatus, func(t *testing.T, s *target, service *mortal, _ Replica) {
			injectFault(s, kind, hit)
			service.exit(0)
			time.Sleep(time.Minute)
			if err := context.Cause(s.fleet.alive); err != nil {
				t.Errorf("during a %s: %v", kind, err)
			}
		})
	}
}

type unstartable struct{ Adapter }

func (unstartable) Start(context.Context, Replica) error { return errors.New("no database") }

func TestFailedStartDuringAFaultIsInconclusive(t *testing.T) {
	for kind, hit := range hindrances {
		a, _ := testArena(Config{Adapter: unstartable{}}, r1)
		injectFault(newTarget(a), kind, hit)
		err := a.fleet.start(t.Context(), r1)
		if last := a.rec.early[len(a.rec.early)-1]; !isConclusion(err) || last.F != history.Inconclusive {
			t.Errorf("during a %s: got %v and %+v", kind, err, last)
		}
	}
}
