package fleet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// An attempt is one scenario aimed at one replica.
type attempt struct {
	aimer      *aimer
	arena      *Arena
	target     *target
	cfg        *Config
	rec        *recorder
	fleet      *supervisor
	workload   workload
	traits     traits
	ttl, limit time.Duration

	scenario string
	keys     []string
	idle     []string // see [attempt.chooseIdleKeys]
	victim   Replica
	others   []Replica
	again    bool // every replica has already been the victim

	before   map[string]uint64 // each key's epoch before the fault
	hitAt    time.Time         // about when the fault began
	named    bool              // responses have shown that the victim owned a key then
	doubtful bool              // the keys were served again, but nothing shows that the victim had owned one
	lostKey  bool              // another replica has taken a key over
	held     hold              // of the paused victim's write
	streams  []*stream
	heals    []nemesis.Heal
	restarts []nemesis.Heal // the heals of kills
}

// newAttempt returns an attempt without a victim.
func (m *aimer) newAttempt(scenario string, keys []string) *attempt {
	return &attempt{
		aimer: m, arena: m.arena, target: m.target, cfg: m.cfg, rec: m.rec, fleet: m.fleet, workload: m.workload, traits: m.traits,
		ttl: m.ttl, limit: m.limit, scenario: scenario, keys: keys,
	}
}

func (t *attempt) aimAt(victim Replica) {
	t.victim = victim
	t.others = t.fleet.except(victim)
	t.chooseIdleKeys()
}

// lateWrite makes a write arrive after the successor's, and then reopens the keys.
func (t *attempt) lateWrite(ctx context.Context) error {
	resume, owned, err := t.freeze(ctx, true)
	if err != nil {
		return err
	}
	if err := t.slowElections(ctx); err != nil {
		return err
	}
	if owned, err = t.takeOverSome(ctx, owned); err != nil {
		return err
	}
	defer func() { t.aimer.holds.add(t.held) }()
	successors := append([]Replica{t.aimer.next}, t.others...) // each may own some of the keys, and not forward
	for range 2 {                                              // in a counter, the late write would make up for one lost write
		persistAll(ctx, t.workload.write, owned, successors, t.ttl, t.ttl/2)
	}
	persistAll(ctx, t.workload.read, owned, successors, t.ttl, t.ttl/2) // tells a late write from one that it had
	t.held.confirmHeld()
	// The successor stops first. Otherwise a request that the old owner forwards on
	// waking could make it store its state again, and hide the late write.
	t.aimer.next = t.victim
	if t.held.err == nil { // so could a read that reopens a key before the held write has landed
		defer t.aimer.suspendReaders()()
	}
	if !t.may(plan.KillHolder) {
		return t.reopenByPausing(ctx, resume)
	}
	restart, err := t.inject(ctx, plan.Fault{Kind: plan.KillHolder, Targets: names(t.others)})
	if err != nil {
		return err
	}
	if err := t.wake(ctx, resume); err != nil {
		return err
	}
	if err := restart(ctx); err != nil {
		return err
	}
	// If the old owner gets a key back, it must not serve what it remembers of it.
	persistAll(ctx, t.workload.read, t.keys, []Replica{t.victim}, t.ttl, t.ttl*3/2)
	return nil
}

// reopenByPausing moves the keys away from every possible successor in turn.
func (t *attempt) reopenByPausing(ctx context.Context, resumeVictim nemesis.Heal) error {
	for i, r := range t.others {
		resume, err := t.hold(ctx, r)
		if err == nil && i == 0 {
			err = t.wake(ctx, resumeVictim)
		}
		if err != nil {
			return err
		}
		done := t.fleet.waiting("a takeover from "+r.Name, t.limit)
		_, left := persistAll(ctx, t.workload.read, t.keys, t.fleet.except(r), t.ttl, t.limit)
		done()
		if len(left) > 0 {
			return t.unserved(left[0], r, t.limit)
		}
		if err := resume(ctx); err != nil {
			return err
		}
	}
	return nil
}

// crash loses whatever the owner has not stored, and makes forwarders retry.
func (t *attempt) crash(ctx context.Context) error {
	writers := t.burst(ctx, t.others)
	if t.may(plan.Reset) && !t.again {
		t.noteEpochs()
		responses := t.withhold(links([]string{t.victim.Name}, names(t.others)))
		nemesis.Sleep(ctx, underWay)
		if err := t.reset(ctx, slices.Concat(names(t.others), t.servers())); err != nil {
			return err
		}
		responses.release()
		nemesis.Sleep(ctx, burstTime) // forwarders back off
		writers.awaitSteady(ctx, t.ttl/2)
		if t.traits.epochs { // the victim may have released its keys after the failed writes
			t.followKeys()
		}
	}
	heldAt := t.rec.now()
	held, err := t.holdForDelivery(ctx)
	if err != nil {
		return err
	}
	if err := t.slowElections(ctx); err != nil {
		return err
	}
	t.noteEpochs()
	if _, err := t.inject(ctx, plan.Fault{Kind: plan.KillHolder, Targets: []string{t.victim.Name}}); err != nil {
		return err
	}
	t.stopStreams()
	switch {
	case held:
		return t.deliverLate(ctx, heldAt)
	case !t.traits.epochs:
		return t.takeOver(ctx, t.workload.stalled(ctx, t), t.limit)
	}
	return t.takeOver(ctx, t.keys, t.limit) // a crashed owner's lease may be released immediately
}

// followKeys aims at the likely owner of the keys that have moved since [attempt.noteEpochs].
func (t *attempt) followKeys() {
	moved := slices.DeleteFunc(slices.Clone(t.keys), func(key string) bool { return !t.changedOwner(key, t.rec.latest(key)) })
	if len(moved) > 0 {
		t.aimAt(t.fleet.replicas[t.aimer.likelyOwner(t.fleet.replicas, moved)])
	}
}

// slowElections delays the messages between the other replicas. A new leader among them then
// needs long enough for its first commit that reads arrive before it.
func (t *attempt) slowElections(ctx context.Context) error {
	peers := t.fleet.peerLinks(t.others)
	if len(peers) == 0 || !t.may(plan.Slow) {
		return nil
	}
	_, err := t.inject(ctx, plan.Fault{Kind: plan.Slow, Targets: peers, Delay: plan.Duration(min(stepDelay, t.ttl/100))})
	return err
}

// burst keeps the victim busy with writes, some of which the forwarders pass on. It returns
// the direct ones.
func (t *attempt) burst(ctx context.Context, forwarders []Replica) *stream {
	direct := t.stream(ctx, t.workload.write, t.busyKeys(), slices.Repeat([]Replica{t.victim}, directWriters), 0)
	t.stream(ctx, t.workload.write, t.busyKeys(), forwarders, 0)
	direct.awaitSteady(ctx, t.ttl/2)
	nemesis.Sleep(ctx, burstTime+time.Duration(t.aimer.rng.Int64N(int64(burstTime))))
	return direct
}

// freeze pauses the victim with writes in flight, and returns the keys that it owns.
func (t *attempt) freeze(ctx context.Context, forwarded bool) (resume nemesis.Heal, owned []string, err error) {
	if resume, err = t.pauseMidWrite(ctx, forwarded); err != nil {
		return nil, nil, err
	}
	t.stopStreams()
	t.noteEpochs()
	if owned = t.workload.stalled(ctx, t); len(owned) == 0 {
		return nil, nil, errNotOwner
	}
	return resume, owned, nil
}

// wake resumes the victim with reads waiting for it, and lets its writes finish.
func (t *attempt) wake(ctx context.Context, resume nemesis.Heal) error {
	t.stream(ctx, t.workload.read, t.keys, []Replica{t.victim}, t.limit)
	nemesis.Sleep(ctx, underWay)
	err := resume(ctx)
	nemesis.Sleep(ctx, landingTime)
	t.held.confirmLanded(ctx, t.ttl/2)
	return err
}

// takeOver waits until the other replicas serve each key.
func (t *attempt) takeOver(ctx context.Context, keys []string, limit time.Duration) error {
	defer t.fleet.waiting("a takeover from "+t.victim.Name, limit)()
	return t.workload.awaitTakeover(ctx, t, keys, limit)
}

// takeOverSome is takeOver for a paused victim, whose open transactions can lock some keys.
// Once one key has moved, it waits only two more TTLs. It returns the keys that have moved.
func (t *attempt) takeOverSome(ctx context.Context, keys []string) ([]string, error) {
	defer t.fleet.waiting("a takeover from "+t.victim.Name, t.limit)()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stopExpiry := t.expireSessions(ctx)
	moved := sync.OnceFunc(func() {
		stopExpiry()
		time.AfterFunc(2*t.ttl, cancel)
	})
	done, left := persistAll(ctx, func(ctx context.Context, r Replica, key string) (Ack, error) {
		ack, err := t.writeElsewhere(ctx, r, key)
		if err == nil && t.changedOwner(key, ack) { // a key that was only slow does not count
			moved()
		}
		return ack, err
	}, keys, t.others, t.ttl, t.limit)
	if dropped := stopExpiry(); dropped {
		t.held.err = inapplicable("the keys moved only after the connections with the held writes were closed, as is right if a lock and its writes share a session")
	}
	if len(t.held.keys) > 0 && !slices.ContainsFunc(t.held.keys, func(key string) bool { return !slices.Contains(left, key) }) {
		t.held.err = inapplicable("the keys of the held writes did not leave the old owner, which may hold their locks in the store")
	}
	err := t.noteTakeovers(done)
	if len(left) > 0 && err != nil {
		return nil, t.unserved(left[0], t.victim, t.limit)
	} else if len(left) > 0 {
		t.rec.write(history.Event{Kind: history.Note, F: history.NotAchieved, Key: left[0], Msg: t.scenario + ": some keys did not leave the old owner, which may hold their locks in the store"})
	}
	return slices.Sorted(maps.Keys(done)), err
}

// changedOwner reports whether the key's epoch has risen, or true if epochs are not reported.
func (t *attempt) changedOwner(key string, ack Ack) bool {
	return !t.traits.epochs || ack.Epoch != t.before[key]
}

// noteTakeovers records the keys that have changed their owner.
func (t *attempt) noteTakeovers(done map[string]success) error {
	err := errNotOwner
	for _, key := range slices.Sorted(maps.Keys(done)) {
		if s := done[key]; t.changedOwner(key, s.Ack) {
			t.rec.write(history.Event{Kind: history.Note, F: history.TakenOver, Node: t.victim.Name, Key: key, Epoch: t.before[key], Msg: t.scenario})
			t.aimer.next, err = s.through, nil
			t.lostKey = true
		}
	}
	// Otherwise only a stall suggests an owner. A leader also waits for a follower, briefly if that
	// one is down, and for longer if its messages only get lost.
	t.doubtful = !t.traits.epochs && !t.named && (t.scenario == plan.LateRenewal || time.Since(t.hitAt) < t.ttl/2)
	return err
}

func (t *attempt) noteEpochs() {
	t.before = make(map[string]uint64)
	t.hitAt = time.Now()
	t.named = false
	for _, key := range t.keys {
		latest := t.rec.latest(key)
		t.before[key] = latest.Epoch
		t.named = t.named || t.traits.exclusive && latest.Owner == t.victim.Name
	}
}

func (t *attempt) unserved(key string, without Replica, limit time.Duration) error {
	return &unservedError{key, fmt.Sprintf("no replica took over %s from %s within %v", key, without.Name, limit)}
}

func (t *attempt) stream(ctx context.Context, do request, keys []string, through []Replica, gap time.Duration) *stream {
	s := repeat(ctx, do, keys, through, gap)
	t.streams = append(t.streams, s)
	return s
}

func (t *attempt) may(kind string) bool { return slices.Contains(t.arena.kinds, kind) }

// inject injects a kill or a link fault. It lasts until the first call of the returned
// function, or until [attempt.finish].
func (t *attempt) inject(ctx context.Context, f plan.Fault) (nemesis.Heal, error) {
	take := t.target.Take
	if f.OfLinks() {
		take = (&nemesis.Nemesis{Links: t.fleet.relays}).StrikeLinks
	}
	id := t.record(f.Kind, f.Targets)
	undo, err := take(ctx, &f, f.Targets)
	if err != nil {
		return nil, fmt.Errorf("%s of %s: %w", f.Kind, f.Targets, err)
	}
	if f.Kind != plan.KillHolder {
		return t.healOnce(id, undo), nil
	}
	restart := t.recordedOnce(id, undo)
	t.restarts = append(t.restarts, restart)
	return restart, nil
}

// hold is inject for a pause. Unlike a random pause, it sends no probe and queues no writes.
func (t *attempt) hold(ctx context.Context, r Replica) (nemesis.Heal, error) {
	return t.holdJob(ctx, r, "")
}

// holdJob is hold for a pause that ends before the lock of a job can expire, and so does not excuse that job.
func (t *attempt) holdJob(ctx context.Context, r Replica, job string) (nemesis.Heal, error) {
	if err := t.fleet.pause(ctx, r); err != nil {
		return nil, fmt.Errorf("pause %s: %w", r.Name, err)
	}
	id := t.target.NextID()
	t.target.Record(history.Event{Kind: history.Fault, F: plan.PauseHolder, ID: id, Targets: []string{r.Name}, Msg: t.scenario, Req: job})
	return t.healOnce(id, func(ctx context.Context) error { return t.fleet.resume(ctx, r) }), nil
}

func (t *attempt) record(kind string, targets []string) (id uint64) {
	id = t.target.NextID()
	t.target.Record(history.Event{Kind: history.Fault, F: kind, ID: id, Targets: targets, Msg: t.scenario})
	return id
}

func (t *attempt) healOnce(id uint64, undo nemesis.Heal) nemesis.Heal {
	heal := t.recordedOnce(id, undo)
	t.heals = append(t.heals, heal)
	return heal
}

// recordedOnce returns a function whose first call ends a fault and records that.
func (t *attempt) recordedOnce(id uint64, undo nemesis.Heal) nemesis.Heal {
	healed := false
	return func(ctx context.Context) error {
		if healed {
			return nil
		}
		healed = true
		defer t.target.Record(history.Event{Kind: history.Heal, ID: id})
		return undo(ctx)
	}
}

func (t *attempt) stopStreams() {
	for _, s := range t.streams {
		s.stop()
	}
}

// healAll ends the remaining faults. Restarts come last, because they wait for replicas that may need
// their servers and peers to start.
func (t *attempt) healAll(ctx context.Context) (err error) {
	for _, heal := range slices.Backward(slices.Concat(t.restarts, t.heals)) {
		err = errors.Join(err, heal(ctx))
	}
	return err
}

// finish heals the remaining faults and waits for the requests in flight.
func (t *attempt) finish(ctx context.Context) error {
	t.stopStreams()
	err := t.healAll(ctx)
	deadline := time.Now().Add(t.ttl / 2)
	for _, s := range t.streams {
		s.close(time.Until(deadline))
	}
	return err
}

func names(replicas []Replica) []string {
	out := make([]string, len(replicas))
	for i, r := range replicas {
		out[i] = r.Name
	}
	return out
}

func links(from, to []string) []string {
	var out []string
	for _, a := range from {
		for _, b := range to {
			out = append(out, plan.Link(a, b))
		}
	}
	return out
}
