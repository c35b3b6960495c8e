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
func (a *Arena) formCluster(ctx context.Context) error {
	if a.cfg.Init != nil {
		if err := a.awaitSuccess(ctx, "the creation of the cluster", a.cfg.Init, a.replicas[:1]); err != nil {
			return err
		}
	}
	switch {
	case a.cfg.Ready != nil:
		return a.awaitSuccess(ctx, "readiness", a.cfg.Ready, a.replicas)
	case a.cfg.Init != nil:
		nemesis.Sleep(ctx, joinTime)
	}
	return nil
}

// awaitSuccess repeats a step for each replica until it succeeds, within [Config.Start].
func (a *Arena) awaitSuccess(ctx context.Context, what string, step func(context.Context, Replica) error, replicas []Replica) error {
	defer a.waiting(what, a.cfg.Start)()
	ctx, cancel := context.WithTimeout(ctx, a.cfg.Start)
	defer cancel()
	for len(replicas) > 0 {
		err := step(ctx, replicas[0])
		if err == nil {
			replicas = replicas[1:]
			continue
		}
		a.lastFailure.Store(&history.Event{Key: what, Node: replicas[0].Name, Msg: err.Error()})
		if !nemesis.Sleep(ctx, 2*retryWait) {
			return fmt.Errorf("wait for %s: %s: %w", what, replicas[0].Name, err)
		}
	}
	return nil
}
