package fleet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// A way is a means to hold an owner's write between its lease check and the store.
type way int

// The ways, in the order in which they are tried.
const (
	inRelay   way = iota // a relay to a store holds the message
	inProcess            // ptrace stops the writing thread, or a pause finds an unfinished file
	inCluster            // the relay named "cluster" holds the message, if it turns out to lead to a store
)

// extraLateWrites limits the scenarios that a run adds because a way has failed.
const extraLateWrites = 5

// A hold is the result of one way.
type hold struct {
	way way
	// err says why nothing is held. It matches [errors.ErrUnsupported] if the way does not
	// apply, because the machine does not permit it or the service makes no such writes.
	err     error
	certain bool        // what is held is known to be a write
	at      []string    // the servers that it goes to
	conns   []string    // the relayed connections that hold it
	keys    []string    // of the writes that a relay has recognized
	values  history.Set // In the scenario overlap, these are the values in the held messages.
	files   listing     // the unfinished files at which the way has paused the victim
	release nemesis.Heal
	// ruledOut is set if many writes have succeeded under ptrace. That way then does not apply,
	// and an earlier failure of it was only a slow moment.
	ruledOut bool
}

// An inapplicable error is the reason why a way does not apply.
type inapplicable string

func (e inapplicable) Error() string      { return string(e) }
func (inapplicable) Is(target error) bool { return target == errors.ErrUnsupported }

// A holdRecord has the holds of the late-write scenarios in which a takeover followed.
type holdRecord struct {
	succeeded map[way]bool
	failed    map[way]error // of the ways that apply and have never succeeded
	count     int
	certain   bool
	at        []string
	unsuited  error // why no way applied
	readable  bool  // a relay to a store has recognized a write
	unrelayed bool  // no replica's writes wait for a server behind a relay
	first     way   // the way to try first
}

func (r *holdRecord) add(h hold) {
	if r.failed == nil {
		r.succeeded, r.failed = make(map[way]bool), make(map[way]error)
	}
	r.count++
	r.readable = r.readable || h.way == inRelay && h.certain
	switch {
	case errors.Is(h.err, errors.ErrUnsupported):
		r.unsuited = h.err
		if h.ruledOut {
			delete(r.failed, inProcess)
		}
	case h.err != nil:
		if !r.succeeded[h.way] {
			r.failed[h.way] = h.err
		}
		r.first = h.way % inCluster
	case h.certain:
		r.succeeded[h.way] = true
		r.certain = true
		r.first = h.way % inCluster
	default:
		// The server may have held only the lock, so the next scenario prefers the other way.
		r.succeeded[h.way] = true
		delete(r.failed, h.way)
		r.at = append(r.at, h.at...)
		r.first = (h.way + 1) % inCluster
	}
}

// failure returns why the run has not yet tested a late write although it could, or nil.
func (r *holdRecord) failure() error {
	if r.certain {
		return nil
	}
	return errors.Join(slices.Collect(maps.Values(r.failed))...)
}

// noteHolds records what the late-write scenarios could not test.
func (m *aimer) noteHolds() {
	switch r := &m.holds; {
	case r.failure() != nil:
		m.rec.write(history.Event{Kind: history.Note, F: history.NotAchieved, Msg: fmt.Sprintf(
			"%s: no write was held until after a takeover, so a missing epoch check would go unnoticed: %v. Use a less busy machine, or put the store behind --relay or Config.Relays",
			plan.LateWrite, r.failure())})
	case r.certain:
	case len(r.at) > 0:
		servers := slices.Compact(slices.Sorted(slices.Values(r.at)))
		m.rec.untested("a missing epoch check in other stores: messages were held only on their way to %s. If that is not your store, put it behind --relay or Config.Relays", strings.Join(servers, " and "))
	case r.unsuited != nil:
		m.rec.untested("a missing epoch check in the store, except by chance: no write could be held (%v)", r.unsuited)
	}
}

// pauseMidWrite pauses the victim between a lease check and the write that follows it, which
// can be a tiny part of a request. It uses the first way that applies, and stores the result
// in t.held. If forwarded is set, the other replicas keep further writes in flight.
func (t *attempt) pauseMidWrite(ctx context.Context, forwarded bool) (resume nemesis.Heal, err error) {
	var reasons []string
	var ruledOut bool
	for _, w := range []way{t.aimer.holds.first, (t.aimer.holds.first + 1) % inCluster, inCluster} {
		switch w {
		case inRelay:
			t.held, err = t.holdAtOwner(ctx, forwarded)
		case inProcess:
			t.held, err = t.holdInProcess(ctx, t.forwarders(forwarded))
		case inCluster:
			t.held, err = t.holdInRelay(ctx, w, t.forwarders(forwarded))
		}
		if err != nil {
			return nil, fmt.Errorf("pause %s: %w", t.victim.Name, err)
		}
		t.held.way = w
		ruledOut = ruledOut || t.held.ruledOut
		t.held.ruledOut = ruledOut
		if !errors.Is(t.held.err, errors.ErrUnsupported) {
			break
		}
		if w != inCluster {
			reasons = append(reasons, t.held.err.Error())
		}
		t.held.err = inapplicable(strings.Join(reasons, "; "))
	}
	if len(t.held.files) == 0 {
		if err := t.fleet.pause(ctx, t.victim); err != nil {
			return nil, fmt.Errorf("pause %s: %w", t.victim.Name, err)
		}
	}
	return t.healOnce(t.record(plan.PauseHolder, []string{t.victim.Name}), func(ctx context.Context) (err error) {
		if t.held.release != nil {
			err = t.held.release(ctx)
		}
		return errors.Join(err, t.fleet.resume(ctx, t.victim))
	}), nil
}

func (t *attempt) forwarders(forwarded bool) []Replica {
	if forwarded {
		return t.others
	}
	return nil
}

// holdAtOwner holds writes in the relay to a store. The writes of a replica that only forwards do not
// wait for its relay, so it then makes the next replica the victim.
func (t *attempt) holdAtOwner(ctx context.Context, forwarded bool) (h hold, err error) {
	first, holds := t.victim, &t.aimer.holds
	for _, r := range append([]Replica{first}, t.others...) {
		t.aimAt(r)
		h, err = t.holdInRelay(ctx, inRelay, t.forwarders(forwarded))
		if err != nil || holds.unrelayed || !errors.Is(h.err, errors.ErrUnsupported) {
			return h, err
		}
	}
	t.aimAt(first)
	holds.unrelayed = !holds.succeeded[inRelay]
	return h, nil
}

// holdInRelay holds the victim's messages to its servers, from one with a write's value if possible.
func (t *attempt) holdInRelay(ctx context.Context, w way, forwarders []Replica) (h hold, err error) {
	h.at = slices.DeleteFunc(t.servers(), func(name string) bool { return (name == plan.ClusterRelay) != (w == inCluster) })
	if len(h.at) == 0 {
		return hold{err: inapplicable("no store is behind --relay or Config.Relays")}, nil
	} else if !t.may(plan.Partition) {
		return hold{err: inapplicable("the fault partition is not selected")}, nil
	}
	t.stopStreams() // of an earlier way
	requests := links([]string{t.victim.Name}, h.at)
	writers, undelay, err := t.stagger(ctx, t.victim, t.busyKeys(), requests)
	if err != nil {
		return h, err
	}
	var tr *trap
	values := func() history.Set { return nil }
	switch t.scenario {
	case plan.Overlap: // which needs a held write for as many keys as possible
		values = t.collectValues(requests)
		tr = t.trapWrites(requests)
	case plan.Crash:
		writers.awaitSteady(ctx, t.ttl) // after its reset, the owner may first have to reconnect and reopen the keys
		tr = t.trapCommits(requests)
		if t.aimer.holds.readable { // The steady writes may all have been forwarded to other owners.
			until(ctx, t.ttl, tr.holdsWrite)
		}
	default:
		tr = t.trapFromWrite(requests)
	}
	tr.closeWithin(ctx, t.recognitionTime())
	h.release = t.healOnce(t.record(plan.Partition, requests), func(ctx context.Context) error {
		tr.release()
		err := undelay(ctx)
		nemesis.Sleep(ctx, settleTime) // the write lands before its sender can cancel it
		return err
	})
	for closed := time.Now(); len(h.keys) == 0 && time.Since(closed) < t.ttl/4 && nemesis.Sleep(ctx, stepDelay); {
		h.conns, h.keys = tr.caught()
		if len(h.keys) == 0 && writers.flowsSince(closed) {
			return hold{err: inapplicable("writes do not wait for " + strings.Join(h.at, " or "))}, h.release(ctx)
		}
	}
	if len(h.conns) == 0 {
		h.err = fmt.Errorf("the owner sent nothing to %s", strings.Join(h.at, " or "))
	}
	t.stream(ctx, t.workload.write, t.busyKeys(), append([]Replica{t.victim}, forwarders...), 0)
	nemesis.Sleep(ctx, underWay)
	h.conns, h.keys = tr.caught()
	h.certain = len(h.keys) > 0
	h.values = values()
	if t.scenario == plan.Crash && t.aimer.holds.readable && !h.certain {
		h.err = fmt.Errorf("the owner sent no write to %s", strings.Join(h.at, " or "))
		return h, h.release(ctx)
	}
	return h, nil
}

// confirmHeld checks after a takeover that the victim's write is still pending. A file that has
// changed meanwhile was another replica's, or its last system call had already begun.
func (h *hold) confirmHeld() {
	if len(h.files) == 0 {
		return
	}
	h.files = h.files.unchanged()
	if len(h.files) == 0 {
		h.err = errors.New("the unfinished file did not last until the takeover")
	}
}

// confirmLanded waits up to limit for the resumed victim to finish one of the held files.
func (h *hold) confirmLanded(ctx context.Context, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for len(h.files) > 0 && len(h.files.unchanged()) == len(h.files) {
		if !nemesis.Sleep(ctx, retryWait) {
			h.err = errors.New("the resumed owner did not finish the unfinished file")
			return
		}
	}
}

// expireSessions lets a paused victim lose a lock that lasts as long as its connection, such as
// an advisory lock. A server would close a silent client's connections eventually. After
// 1.5 TTLs without a takeover, those that hold no write are closed, and after 3 TTLs the others.
// The caller stops it at the first takeover, and learns whether the held writes were dropped.
func (t *attempt) expireSessions(ctx context.Context) (stop func() (dropped bool)) {
	var dropped bool
	wait := background(ctx, func(ctx context.Context) {
		for i, spare := range [][]string{t.held.conns, nil} {
			servers, wait := t.servers(), t.ttl*3/2
			if i > 0 && t.scenario == plan.Crash && t.mayElect() {
				wait += 2 * electionTime
			}
			if len(servers) == 0 || !t.may(plan.Reset) || !nemesis.Sleep(ctx, wait) {
				return
			}
			id := t.record(plan.Reset, links([]string{t.victim.Name}, servers))
			for _, server := range servers {
				t.fleet.relays.Disconnect(t.victim.Name, server, spare)
			}
			t.target.Record(history.Event{Kind: history.Heal, ID: id})
			dropped = i > 0 && len(t.held.conns) > 0
		}
	})
	return func() bool {
		wait()
		return dropped
	}
}
