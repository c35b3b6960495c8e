package fleet

import (
	"context"
	"fmt"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
)

// joinTime is how long the replicas get to join a new cluster if they have no readiness check.
const joinTime = 5 * time.Second

// formCluster creates the cluster and waits for its members. A new cluster can serve requests
// with one voter, long before it tolerates a fault.
func (s *supervisor) formCluster(ctx context.Context) error {
	if s.cfg.Init != nil {
		if err := s.awaitSuccess(ctx, "the creation of the cluster", s.cfg.Init, s.replicas[:1]); err != nil {
			return err
		}
	}
	switch {
	case s.cfg.Ready != nil:
		return s.awaitSuccess(ctx, "readiness", s.cfg.Ready, s.replicas)
	case s.cfg.Init != nil:
		nemesis.Sleep(ctx, joinTime)
	}
	return nil
}

// awaitSuccess repeats a step for each replica until it succeeds, within [Config.Start].
func (s *supervisor) awaitSuccess(ctx context.Context, what string, step func(context.Context, Replica) error, replicas []Replica) error {
	defer s.waiting(what, s.cfg.Start)()
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Start)
	defer cancel()
	for len(replicas) > 0 {
		err := step(ctx, replicas[0])
		if err == nil {
			replicas = replicas[1:]
			continue
		}
		s.rec.lastFailure.Store(&history.Event{Key: what, Node: replicas[0].Name, Msg: err.Error()})
		if !nemesis.Sleep(ctx, 2*retryWait) {
			return fmt.Errorf("wait for %s: %s: %w", what, replicas[0].Name, err)
		}
	}
	return nil
}
