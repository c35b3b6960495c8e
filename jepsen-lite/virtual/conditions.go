package virtual

import (
	"context"
	"errors"
	"fmt"
	"time"

	"example.com/tenure/jepsen-lite/plan"
)

// imposeConditions slows the disks of all nodes and the links between them for the rest of the run.
func (a *arena) imposeConditions() {
	c := a.plan.Conditions
	a.note(fmt.Sprintf("from now on, syncs take %v more and round trips between nodes %v more", c.Sync, c.RoundTrip))
	a.slowed.Store(true)
	for from, s := range a.nodes {
		s.disk().Slow(time.Duration(c.Sync))
		err := s.disk().Probe()
		for to := range a.nodes {
			if to != from {
				a.net.Slow(from, to, time.Duration(c.RoundTrip)/2, 0)
				err = errors.Join(err, a.net.Probe(from, to))
			}
		}
		if err != nil {
			a.fail("conditions of %s: %w", from, err)
		}
	}
}

// allowing extends a time limit by what the conditions add to an election and a few commits.
func (a *arena) allowing(limit time.Duration) time.Duration {
	return limit + 20*time.Duration(a.plan.Conditions.Sync+a.plan.Conditions.RoundTrip)
}

// ExpectRecovery checks that a request to each node commits soon after a fault was healed.
// Without conditions, other faults may still be active, so it checks nothing.
func (a *arena) ExpectRecovery(f *plan.Fault) {
	if !a.slowed.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(a.ctx, time.Duration(a.plan.Available))
	defer cancel()
	for name, s := range a.nodes {
		if err := a.awaitCommit(ctx, s); err != nil {
			a.breach(name, "serves no request %v after the %s was healed: %v", a.plan.Available, f.Kind, err)
			return
		}
	}
}

// awaitCommit repeats a request to s until it commits. It returns the last error if ctx expires
// before the run is over.
func (a *arena) awaitCommit(ctx context.Context, s *server) error {
	n, _ := s.running()
	if n == nil {
		return nil // restart has reported it
	}
	for {
		_, err := n.Members(ctx)
		if err == nil || !a.sleep(changePause) {
			return nil
		}
		if ctx.Err() != nil {
			return err
		}
	}
}
