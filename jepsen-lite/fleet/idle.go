package fleet

import (
	"context"
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/plan"
)

// This file leaves some keys without a write in flight at a fault's victim. A write that the store
// rejects would tell the victim that it has lost the key, before a read of that key could be stale.

// chooseIdleKeys selects a quarter of the victim's keys, or half of them for a late write. The other
// scenarios need writes at many stages, and so does a late write through a relay: see [attempt.stagger].
func (t *attempt) chooseIdleKeys() {
	owned := slices.DeleteFunc(slices.Clone(t.keys), func(key string) bool { return t.rec.latest(key).Owner != t.victim.Name })
	if len(owned) < 2 {
		owned = slices.DeleteFunc(slices.Clone(t.keys), func(key string) bool { return slices.Contains(owned, key) })
	}
	n := (len(owned) + 2) / 4
	relayed := slices.ContainsFunc(t.servers(), func(name string) bool { return name != plan.ClusterRelay })
	if t.scenario == plan.LateWrite && !relayed {
		n = len(owned) / 2
	}
	t.idle = owned[:n]
}

// busyKeys returns the keys that have writes in flight at the fault.
func (t *attempt) busyKeys() []string {
	return slices.DeleteFunc(slices.Clone(t.keys), func(key string) bool { return slices.Contains(t.idle, key) })
}

// writeElsewhere is a write through another replica than the victim. For an idle key, a read must
// first show that the replica does not forward to the victim. That ends after the lease's expiry,
// because some services acquire a key only for a write.
func (t *attempt) writeElsewhere(ctx context.Context, r Replica, key string) (Ack, error) {
	if t.traits.lists && slices.Contains(t.idle, key) && time.Since(t.hitAt) < t.ttl*5/4 {
		_, err := t.workload.read(ctx, r, key)
		if err != nil {
			return Ack{}, err
		}
	}
	return t.workload.write(ctx, r, key)
}
