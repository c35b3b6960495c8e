package fleet

import (
	"context"
	"fmt"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// runCommand runs [Config.FaultCommand].
func (t *attempt) runCommand(ctx context.Context) error {
	return t.betweenRenewals(ctx, plan.Command, nil, func() error {
		// An interrupt must not leave the command's server half restarted.
		limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), t.cfg.Start)
		defer cancel()
		err := t.cfg.FaultCommand(limited, t.victim)
		if limited.Err() != nil {
			err = fmt.Errorf("it still ran after %v, the limit of --start-timeout or Config.Start", t.cfg.Start)
		}
		if err != nil {
			return fmt.Errorf("the fault command failed: %w", err)
		}
		return nil
	})
}

// betweenRenewals injects a fault at a random moment between two renewals, while clients use
// every replica.
func (t *attempt) betweenRenewals(ctx context.Context, kind string, targets []string, inject func() error) error {
	t.useAll(ctx)
	if !nemesis.Sleep(ctx, burstTime+time.Duration(t.aimer.rng.Int64N(int64(t.ttl/2)))) {
		return ctx.Err()
	}
	if err := t.injectOrConclude(ctx, kind, targets, inject); err != nil {
		return err
	}
	nemesis.Sleep(ctx, t.ttl) // until the leases from before the fault have expired
	return nil
}

// useAll keeps sending requests to every replica.
func (t *attempt) useAll(ctx context.Context) {
	t.contest(ctx)
	t.stream(ctx, t.workload.write, t.busyKeys(), []Replica{t.victim}, t.ttl/40)
}

// injectOrConclude records a fault for as long as inject runs. A fault that fails ends the run, because
// it may have left a server down.
func (t *attempt) injectOrConclude(ctx context.Context, kind string, targets []string, inject func() error) error {
	id := t.record(kind, targets)
	done := t.fleet.waiting("the fault "+kind, t.cfg.Start)
	err := inject()
	done()
	t.target.Record(history.Event{Kind: history.Heal, ID: id})
	if err != nil && ctx.Err() == nil {
		return t.fleet.conclude(history.Event{Kind: history.Note, F: history.Inconclusive, Msg: err.Error()})
	}
	return nil
}
