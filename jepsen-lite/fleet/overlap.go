package fleet

import (
	"context"
	"slices"
	"sync"
	"time"

	"example.com/tenure/jepsen-lite/nemesis"
)

// overlap lands the old owner's writes after its successor has read the keys, and before the
// successor's first writes. Those are held in the same way as the old owner's. The first key
// shows when the takeover is possible. The others then start one step apart, so that some are
// also between two earlier steps, such as a read and a seal.
func (t *attempt) overlap(ctx context.Context) error {
	defer t.aimer.suspendReaders()() // a read, like a forwarded write, would open the keys too early
	resume, owned, err := t.freeze(ctx, nil)
	if err != nil {
		return err
	}
	first := max(0, slices.IndexFunc(owned, t.isVictims))
	owned[0], owned[first] = owned[first], owned[0]
	var toStore []string
	if t.held.way != inProcess && t.held.err == nil {
		toStore = links(names(t.others), t.held.at)
	}
	tr := t.trapWrites(toStore)
	opened, err := t.awaitSuccessor(ctx, owned[0], tr)
	if err != nil {
		tr.release()
		if _, err := t.takeOverSome(ctx, owned); err != nil {
			return err
		}
		return t.wake(ctx, resume)
	}
	steps := t.setTrap(toStore)
	if len(toStore) > 0 {
		_, _, err = t.stagger(ctx, opened.through, owned[1:], toStore)
		steps.close()
	} else {
		err = t.pauseSuccessor(ctx, opened, owned[1:])
	}
	if err != nil {
		return err
	}
	err = t.wake(ctx, resume)
	// The old owner may not acknowledge its write. Then only a read before the successor's write shows it.
	steps.release()
	persistAll(ctx, t.workload.read, owned, append([]Replica{t.victim}, t.others...), t.ttl/2, t.ttl/4)
	return err
}

// isVictims reports whether the victim seems to own a key. Other keys stall too if it was the leader.
func (t *attempt) isVictims(key string) bool {
	if len(t.held.keys) > 0 {
		return slices.Contains(t.held.keys, key)
	}
	return t.rec.latest(key).Owner == t.victim.Name
}

// awaitSuccessor writes to a key through the other replicas, until one of them has acknowledged
// a write or sent it into the trap. It leaves the requests open.
func (t *attempt) awaitSuccessor(ctx context.Context, key string, tr *trap) (success, error) {
	defer t.expireSessions(ctx)()
	nemesis.Sleep(ctx, t.ttl*7/10) // freeze has taken the first fifth
	probe := func(waiting context.Context, r Replica, key string) (Ack, error) {
		var ack Ack
		returned := make(chan error, 1)
		t.fleet.asking.Go(func() {
			var err error
			ack, err = t.workload.write(ctx, r, key)
			returned <- err
		})
		for waiting.Err() == nil {
			select {
			case err := <-returned:
				return ack, err
			case <-time.After(stepDelay):
			}
			if _, keys := tr.caught(); slices.ContainsFunc(keys, t.isVictims) {
				return Ack{}, nil
			}
		}
		return Ack{}, waiting.Err()
	}
	done, _ := persistAll(ctx, probe, []string{key}, t.others, t.ttl, min(t.limit, t.ttl*5/2))
	return done[key], t.noteTakeovers(done)
}

// pauseSuccessor makes a successor open the keys, and pauses it while they are at evenly spaced
// stages. If ptrace has held the victim's write, it keeps the successor from finishing any write.
func (t *attempt) pauseSuccessor(ctx context.Context, opened success, keys []string) error {
	open := sync.OnceFunc(func() {
		for _, key := range keys {
			t.stream(ctx, t.workload.write, []string{key}, []Replica{opened.through}, t.limit)
			nemesis.Sleep(ctx, min(opened.took, t.ttl/2)/time.Duration(len(keys)+1))
		}
	})
	if t.held.err == nil && len(t.held.files) == 0 && len(keys) > 0 {
		t.holdThreads(opened.through, len(listFiles(t.victim.Shared)) > 0, func() { go open() })
	}
	open()
	_, err := t.hold(ctx, opened.through)
	return err
}
