package fleet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// This file has the part of the scenario crash that delivers a dead owner's writes late. In late-write,
// the old owner lives, and may rightly store such a write again under a later epoch.

// holdForDelivery holds the victim's writes in a relay if the step is due, and reports whether it has.
// If the step does not apply, it records why.
func (t *attempt) holdForDelivery(ctx context.Context) (held bool, err error) {
	holds := &t.aimer.holds
	switch {
	case !t.traits.epochs || !t.traits.lists || t.aimer.steps[plan.Crash].happened: // other notes cover the first two
		return false, nil
	case t.cfg.Model != history.ModelSet:
		t.held.err = inapplicable("that needs the model set")
	case !t.traits.readEpochs:
		t.held.err = inapplicable("that needs the epoch in the responses to reads")
	case holds.unrelayed:
		t.held.err = inapplicable("that needs the fault partition, and a store behind --relay or Config.Relays")
	case holds.unsuited != nil && !holds.succeeded[inRelay] && !t.mayElect(): // an election can have misled late-write
		t.held.err = holds.unsuited
	default:
		t.held, err = t.holdAtOwner(ctx, true)
	}
	if t.held.err != nil {
		t.aimer.steps.add(plan.Crash, t.held.err)
	}
	return t.held.err == nil, err
}

// mayElect reports whether the replicas can form a cluster, whose election delays a takeover.
func (t *attempt) mayElect() bool { return t.cfg.Ports > 1 }

// deliverLate lets the successors of a killed owner serve the keys, and
// delivers its held writes. The successors then restart, so that they read the store again. The victim
// stays down until that read, because it might replay the writes from its own disk.
func (t *attempt) deliverLate(ctx context.Context, heldAt time.Duration) error {
	sentByOthers := t.collectValues(links(names(t.others), t.held.at))
	keys := t.keys
	if t.held.certain && t.aimer.holds.succeeded[inRelay] { // these keys will move, so they are worth the full wait
		keys = slices.Compact(slices.Sorted(slices.Values(t.held.keys)))
	}
	moved, err := t.takeOverSome(ctx, keys)
	if err != nil {
		return err
	}
	served, _ := persistAll(ctx, t.workload.read, moved, t.others, t.ttl, t.limit)
	if t.held.err != nil && t.aimer.holds.succeeded[inRelay] {
		t.held.err = errors.New("the takeover was too slow") // late-write has shown that held writes do not block it
	}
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
	reopened, _ := persistAll(ctx, t.workload.read, t.keys, t.others, t.ttl, t.limit)
	missed := fmt.Errorf("no key with a held write of %s was read both before and after the other replicas restarted", t.victim.Name)
	for _, key := range moved {
		wasHeld := !t.held.certain || slices.Contains(t.held.keys, key)
		if wasHeld && served[key].Epoch > t.before[key] && reopened[key].Epoch > t.before[key] {
			t.rec.write(history.Event{
				Kind: history.Note, F: history.Delivered, Node: t.victim.Name, Key: key, Epoch: t.before[key],
				Sent: heldAt, Until: deliveredAt, Values: sentByOthers(),
			})
			missed = nil
		}
	}
	t.aimer.steps.add(plan.Crash, missed)
	return nil
}

// collectValues watches the links until the attempt ends. The function returns the values of writes
// that have passed them. The victim may have forwarded a write to a replica that still retries it.
func (t *attempt) collectValues(links []string) func() history.Set {
	var mu sync.Mutex
	var seen history.Set
	t.watch(t.newTrap(), links, func(_ string, message []byte) {
		mu.Lock()
		defer mu.Unlock()
		for _, value := range t.workload.valuesIn(message) {
			seen.Add(value)
		}
	})
	return func() history.Set {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(seen)
	}
}
