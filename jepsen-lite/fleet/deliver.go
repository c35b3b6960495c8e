package fleet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// This file has the part of the scenario crash that delivers a dead owner's writes late. In late-write,
// the old owner lives, and may rightly store such a write again under a later epoch.

// canDeliverLate reports whether the step is due. If it does not apply, it records why.
func (t *attempt) canDeliverLate() bool {
	switch {
	case !t.traits.epochs || !t.traits.lists || t.aimer.steps[plan.Crash].happened: // other notes cover the first two
		return false
	case t.cfg.Model != history.ModelSet:
		t.aimer.steps.add(plan.Crash, inapplicable("that needs the model set"))
	case !t.aimer.holds.succeeded[inRelay]:
		t.aimer.steps.add(plan.Crash, inapplicable("that needs a store behind --relay or Config.Relays, in whose relay "+plan.LateWrite+" has held a write"))
	default:
		return true
	}
	return false
}

// deliverLate kills an owner whose writes wait in a relay, lets its successors serve the keys, and
// delivers the writes. The successors then restart, so that they read the store again. The victim
// stays down until that read, because it might replay the writes from its own disk.
func (t *attempt) deliverLate(ctx context.Context) (err error) {
	heldAt := t.rec.now()
	t.held, err = t.holdAtOwner(ctx, true)
	if err != nil {
		return err
	}
	if err := t.killVictim(ctx); err != nil {
		return err
	}
	moved, err := t.takeOverSome(ctx, t.keys)
	if err != nil {
		return err
	}
	served, _ := persistAll(ctx, t.workload.read, moved, t.others, t.ttl, t.limit)
	maps.DeleteFunc(served, func(key string, s success) bool { return !t.changedOwner(key, s.Ack) })
	if t.held.err != nil {
		t.aimer.steps.add(plan.Crash, t.held.err)
		return nil
	}
	restart, err := t.inject(ctx, plan.Fault{Kind: plan.KillHolder, Targets: names(t.others)})
	if err != nil {
		return err
	}
	deliveredAt := t.rec.now()
	if err := errors.Join(t.held.release(ctx), restart(ctx)); err != nil {
		return err
	}
	defer t.fleet.waiting("the restarted replicas to serve the keys of "+t.victim.Name, t.limit)()
	reopened, _ := persistAll(ctx, t.workload.read, slices.Collect(maps.Keys(served)), t.others, t.ttl, t.limit)
	missed := fmt.Errorf("no key with a held write of %s was read both before and after the other replicas restarted", t.victim.Name)
	for _, key := range slices.Sorted(maps.Keys(reopened)) {
		t.rec.write(history.Event{Kind: history.Note, F: history.Delivered, Node: t.victim.Name, Key: key, Epoch: t.before[key], Sent: heldAt, Until: deliveredAt})
		if !t.held.certain || slices.Contains(t.held.keys, key) {
			missed = nil
		}
	}
	t.aimer.steps.add(plan.Crash, missed)
	return nil
}
