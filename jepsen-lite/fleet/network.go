package fleet

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// This file has the scenarios that disturb an owner's connections, and leave it running.

// The bounds of the rounds in which lostResponse resets connections.
const minLostRounds, maxLostRounds = 2, 6

// electionTime is what hashicorp/raft and etcd usually need to replace a leader.
const electionTime = 3 * time.Second

// servers returns the names of the relays that the victim has dialed. Any of them may hold
// the lock, the data, or both.
func (t *attempt) servers() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(t.cfg.Relays)), func(name string) bool { return !t.fleet.relays.Dialed(t.victim.Name, name) })
}

// lockServers returns the sets of servers that lateRenewal cuts off in turn. An owner that
// cannot reach its store may be unable to show that it outlives its lease, so each server
// that could be only a store is spared once.
func (t *attempt) lockServers() [][]string {
	servers := t.servers()
	hasPeers := len(t.fleet.peerLinks(t.fleet.replicas)) > 0
	switch {
	case slices.Contains(servers, plan.ClusterRelay):
		return [][]string{{plan.ClusterRelay}}
	case len(servers) == 1 && hasPeers:
		return [][]string{nil, servers}
	case len(servers) <= 1:
		return [][]string{servers}
	}
	var sets [][]string
	for i := range servers {
		sets = append(sets, slices.Delete(slices.Clone(servers), i, i+1))
	}
	return sets
}

// lateRenewal finds an owner that serves after its lease has expired. It succeeds if any
// set of servers leads to a takeover.
func (t *attempt) lateRenewal(ctx context.Context) (result error) {
	for i, servers := range t.lockServers() {
		if i > 0 {
			if err := t.aimAgain(ctx); err != nil {
				return err
			}
		}
		err := t.isolate(ctx, slices.Concat(names(t.others), servers))
		if err != nil && !errors.Is(err, errNotOwner) && !errors.As(err, new(*unservedError)) {
			return err
		}
		if i == 0 || err == nil {
			result = err
		}
		if t.lostKey && len(servers) == 0 && t.traits.epochs {
			if err != nil {
				t.rec.write(history.Event{Kind: history.Note, F: history.NotAchieved, Msg: t.scenario + ": only some keys left the old owner: " + err.Error()})
			}
			return nil // the peers hold the leases, even if some keys were slow to reopen
		}
	}
	return result
}

// isolate delays the responses from some hosts to the victim, and then cuts both directions until the takeover. A
// delay of 32% of the TTL exceeds the usual margin, but not the usual timeout of a renewal.
func (t *attempt) isolate(ctx context.Context, from []string) error {
	self := []string{t.victim.Name}
	if t.may(plan.Slow) {
		if _, err := t.inject(ctx, plan.Fault{Kind: plan.Slow, Targets: links(from, self), Delay: plan.Duration(t.ttl * 32 / 100)}); err != nil {
			return err
		}
		nemesis.Sleep(ctx, t.ttl/2)
	}
	t.noteEpochs()
	if _, err := t.inject(ctx, plan.Fault{Kind: plan.Partition, Targets: links(self, from)}); err != nil {
		return err
	}
	arrived := time.Now().Add(t.ttl / 3) // the delayed responses
	t.stream(ctx, t.workload.read, t.keys, []Replica{t.victim}, t.ttl/50)
	owned := t.workload.stalled(ctx, t)
	// Peers that connect to the victim directly forward to it despite the partition. No key then
	// stalls before the victim's leases expire, and only the epochs show which keys it owned.
	forwarded := len(owned) == 0 && t.traits.epochs && len(t.fleet.directLinks(t.fleet.replicas)) > 0
	if forwarded {
		owned = t.keys
	}
	if len(owned) > 0 {
		// The victim must not learn of its successor, from a peer or from a watch on a server.
		nemesis.Sleep(ctx, time.Until(arrived))
		if _, err := t.inject(ctx, plan.Fault{Kind: plan.Partition, Targets: links(from, self)}); err != nil {
			return err
		}
	}
	if forwarded {
		nemesis.Sleep(ctx, t.ttl)
	}
	if err := t.takeOver(ctx, owned, t.limit); err != nil {
		return err
	}
	nemesis.Sleep(ctx, t.ttl/10)
	return nil
}

// lostResponse finds a write that is repeated after the store has applied it. The owner first
// sees its connections break instead of the response, and finally waits for it in vain.
func (t *attempt) lostResponse(ctx context.Context) error {
	start := time.Now()
	for round, lost := 0, 0; round < maxLostRounds && (lost < minLostRounds || time.Since(start) < t.ttl); round++ {
		// The step with the value need not be the one that commits, so every other round ignores values.
		writers, err := t.holdResponses(ctx, lost%2 == 0)
		if err != nil {
			return err
		}
		held := time.Now()
		nemesis.Sleep(ctx, burstTime) // for the store to apply the writes
		writers.stop()
		onlyForwards := !t.traits.epochs && writers.flowsSince(held)
		if err := t.reset(ctx, t.servers()); err != nil {
			return err
		}
		if onlyForwards {
			t.victim = t.fleet.replicas[round%len(t.fleet.replicas)]
		} else {
			lost++
		}
		if err := t.aimAgain(ctx); err != nil {
			return err
		}
	}
	if !t.may(plan.Partition) {
		return nil
	}
	writers, err := t.holdResponses(ctx, true)
	if err != nil {
		return err
	}
	writers.stop()
	t.noteUntilHealed(plan.Partition, links(t.servers(), []string{t.victim.Name}))
	t.contest(ctx)
	nemesis.Sleep(ctx, t.ttl*5/4)
	// The late responses may make the victim believe that its lease has just been renewed.
	err = t.healAll(ctx)
	nemesis.Sleep(ctx, landingTime)
	return err
}

// holdResponses lets the victim's writes reach its servers, and holds the responses.
func (t *attempt) holdResponses(ctx context.Context, atValue bool) (*stream, error) {
	self, servers := []string{t.victim.Name}, t.servers()
	writers, _, err := t.stagger(ctx, t.victim, t.busyKeys(), links(self, servers))
	if err != nil {
		return nil, err
	}
	if atValue {
		t.trapAfterWrite(links(self, servers), links(servers, self)).closeWithin(ctx, t.recognitionTime())
	} else {
		nemesis.Sleep(ctx, time.Duration(t.aimer.rng.Int64N(int64(4*stepDelay))))
		t.withhold(links(servers, self))
	}
	return writers, nil
}

// lostSession finds an owner that trusts a lock which ends with its connection. The servers
// see the connections close, and the owner does not.
func (t *attempt) lostSession(ctx context.Context) error {
	t.contest(ctx) // already, because the owner may notice soon
	_, err := t.inject(ctx, plan.Fault{Kind: plan.HalfOpen, Targets: links([]string{t.victim.Name}, t.servers())})
	nemesis.Sleep(ctx, t.ttl/2)
	if err != nil {
		return err
	}
	return t.workload.watchRivals(ctx)
}

// contest keeps reading from the victim, and writing through the other replicas.
func (t *attempt) contest(ctx context.Context) {
	t.stream(ctx, t.workload.read, t.keys, []Replica{t.victim}, t.ttl/50)
	t.stream(ctx, t.workload.write, t.keys, t.others, t.ttl/40)
}

// reset breaks the victim's connections to some hosts.
func (t *attempt) reset(ctx context.Context, hosts []string) error {
	heal, err := t.inject(ctx, plan.Fault{Kind: plan.Reset, Targets: links([]string{t.victim.Name}, hosts)})
	if err != nil {
		return err
	}
	return heal(ctx)
}

// aimAgain ends the attempt's faults, checks the keys, and makes their likely owner the victim.
func (t *attempt) aimAgain(ctx context.Context) error {
	if err := t.finish(ctx); err != nil {
		return err
	}
	if err := t.workload.verify(ctx, t.aimer, t.keys, t.victim); err != nil {
		return err
	}
	t.aimAt(t.fleet.replicas[t.aimer.likelyOwner(t.fleet.replicas, t.keys)])
	return nil
}
