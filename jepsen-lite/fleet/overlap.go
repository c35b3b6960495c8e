package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"sync"
	"time"

	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// overlap lands the old owner's writes after its successor has read the keys, and before the
// successor's first writes. Those are held in the same way as the old owner's. The first key
// shows when the takeover is possible. The others then start one step apart, so that some are
// also between two earlier steps, such as a read and a seal.
func (t *attempt) overlap(ctx context.Context) error {
	defer t.aimer.suspendReaders()() // a read, like a forwarded write, would open the keys too early
	resume, owned, err := t.freeze(ctx, false)
	if err != nil {
		return err
	}
	first := t.firstToOpen(owned)
	owned[0], owned[first] = owned[first], owned[0]
	pending := t.pendingValues()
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
		t.aimer.steps.add(plan.Overlap, cmp.Or(t.held.err, errors.New("no successor opened a key in time to be paused")))
		return t.wake(ctx, resume)
	}
	nemesis.Sleep(ctx, time.Until(t.hitAt.Add(t.ttl))) // a key whose own lease is still valid would go to the victim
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
	if t.missedOverlap(owned) == nil {
		t.rec.expect(pending)
	}
	err = t.wake(ctx, resume)
	t.aimer.steps.add(plan.Overlap, t.missedOverlap(owned))
	// The old owner may not acknowledge its write. Then only a read before the successor's write shows it.
	steps.release()
	persistAll(ctx, t.workload.read, owned, append([]Replica{t.victim}, t.others...), t.ttl/2, t.ttl/4)
	return err
}

// pendingValues returns the values of the held writes. A held message can also have the values of earlier writes.
func (t *attempt) pendingValues() []uint64 {
	return slices.DeleteFunc(t.held.values.Without(nil, math.MaxInt), func(value uint64) bool {
		return t.workload.keyIn(strconv.AppendUint(nil, value, 10)) == ""
	})
}

// noteUnreadWrites records that the scenario has tested nothing if none of its held writes has reached the store's data.
func (a *Arena) noteUnreadWrites() {
	if a.rec.expectedInVain() {
		a.rec.untested("%s: no held write appeared in a read. The store refused them, or aborted their transactions, as it does with sqlfence", stepSubjects[plan.Overlap])
	}
}

// firstToOpen returns the index of the key that shows when the takeover is possible. That key is open
// too early for the race, so it should have no held write, unless the relay must recognize it.
func (t *attempt) firstToOpen(owned []string) int {
	idle := slices.IndexFunc(owned, func(key string) bool { return t.isVictims(key) && slices.Contains(t.idle, key) })
	if idle >= 0 {
		return idle
	}
	return max(0, slices.IndexFunc(owned, t.isVictims))
}

var errFewKeys = errors.New("the paused replica owned too few keys. Use more --keys")

// missedOverlap returns why no write of the victim can have landed while its key was being opened, or nil.
func (t *attempt) missedOverlap(owned []string) error {
	earlier := t.aimer.steps[plan.Overlap]
	busy := func(key string) bool { return !slices.Contains(t.idle, key) }
	switch {
	case slices.ContainsFunc(owned[1:], busy):
		return t.held.err
	case earlier.missed() && earlier.err != errFewKeys:
		return earlier.err // the step applies, although not to this victim
	case len(t.keys) > 1 && earlier.tries < stepTries-1:
		return errFewKeys // the successor has gained these keys, and is a better victim
	}
	return cmp.Or[error](t.held.err, inapplicable(errFewKeys.Error()))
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
	patience := t.ttl * 5 / 2 * time.Duration(1+t.aimer.steps[plan.Overlap].tries)
	done, _ := persistAll(ctx, probe, []string{key}, t.others, t.ttl, min(t.limit, patience))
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
		h := t.holdThreads(opened.through, len(listFiles(t.victim.Shared)) > 0, len(keys), func() { go open() })
		if h.err != nil && !errors.Is(h.err, errors.ErrUnsupported) {
			t.held.err = t.unstoppedSuccessor(h.err)
		}
	}
	open()
	_, err := t.hold(ctx, opened.through)
	return err
}

// unstoppedSuccessor returns why the step has missed. The replica may only forward to the new owner,
// which is worth one more try, but is no reason to doubt the run.
func (t *attempt) unstoppedSuccessor(cause error) error {
	err := fmt.Errorf("the successor could not be stopped, and may only forward requests: %w", cause)
	if t.aimer.steps[plan.Overlap].tries > 0 {
		return inapplicable(err.Error())
	}
	return err
}
