package fleet

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

const (
	aimedKeys     = 8                      // the most keys that one scenario uses
	directWriters = 3                      // per key, so that the owner is rarely between two writes
	burstTime     = 100 * time.Millisecond // the least time for which they write before a fault
	landingTime   = 200 * time.Millisecond // for a resumed owner to finish its writes
)

// required are the scenarios without whose takeover a run is unknown.
var required = []string{plan.LateWrite, plan.Overlap, plan.Crash}

// errNotOwner and [unservedError] are the reasons why an attempt has no takeover. Neither
// fails the run.
var errNotOwner = errors.New("no key changed its owner")

type unservedError struct{ key, detail string }

func (e *unservedError) Error() string { return "a key was not served: " + e.detail }

// An aimer carries out the scenarios of [plan.Plan.Aimed], one at a time.
type aimer struct {
	arena    *Arena
	target   *target
	cfg      *Config
	rec      *recorder
	fleet    *supervisor
	workload workload
	traits   traits

	rng        *rand.Rand
	ttl, limit time.Duration
	next       Replica // the replica that most likely owns a key

	holds       holdRecord
	steps       stepLog
	impacts     map[string]*impact // by the name of a deployment's scenario
	suspensions atomic.Int32       // of [requests.readEverywhere]
}

func newAimer(a *Arena, p *plan.Plan) *aimer {
	m := &aimer{
		arena: a, target: newTarget(a), cfg: a.cfg, rec: a.rec, fleet: a.fleet, workload: a.workload, traits: a.workload.traits(),
		rng: rand.New(rand.NewPCG(p.Seed, 0x61696d)), ttl: time.Duration(p.TTL), limit: time.Duration(p.Available),
	}
	m.steps = make(stepLog)
	m.impacts = make(map[string]*impact)
	m.next = a.fleet.replicas[m.rng.IntN(len(a.fleet.replicas))]
	return m
}

func (a *Arena) aim(ctx context.Context, p *plan.Plan) error {
	m := newAimer(a, p)
	queue := slices.Clone(p.Aimed)
	if i := slices.Index(queue, plan.LostResponse); i > 0 && a.cfg.Model == history.ModelCounter {
		// Each write with an unknown outcome hides one repeated increment, and pauses cause many.
		queue = slices.Insert(slices.Delete(queue, i, i+1), 0, plan.LostResponse)
		m.next = a.fleet.replicas[m.likelyOwner(a.fleet.replicas, a.cfg.Keys)] // so can refusals
	}
	start, planned := time.Now(), p.AimedTime()
	achieved, stuck := make(map[string]bool), false
	repeated := make(map[string]bool) // the scenarios that have succeeded with the current releases
	planLength := len(queue)          // without the extra late writes
	var deploying time.Duration
	defer m.noteImpacts()
	for i := 0; i < len(queue); i++ {
		name := queue[i]
		budget := planned * 9 / 8
		if name == plan.LateWrite && !m.holds.certain && len(m.holds.at) > 0 {
			budget = planned * 4 / 3 // the repetition tries another way
		}
		if name == plan.Upgrade {
			clear(repeated)
		}
		if repeated[name] && time.Since(start) > budget && (name != plan.LateWrite || m.holds.failure() == nil) {
			m.rec.write(history.Event{Kind: history.Note, Msg: "skipped a repetition of " + name + ": the run is behind schedule"})
		} else {
			a.progress("scenario %d of %d: %s", i+1, len(queue), name)
			began := time.Now()
			err := m.run(ctx, name)
			byChance := name == plan.PowerLoss || name == plan.Command || name == plan.ServerRestart
			if plan.IsDeployment(name) || byChance || name == plan.ServerOutage {
				deploying += time.Since(began)
			}
			achieved[name] = achieved[name] || err == nil
			repeated[name] = repeated[name] || err == nil && !byChance // each can be the one that shows a bug
			switch unserved := new(unservedError); {
			case ctx.Err() != nil:
				return nil
			case errors.Is(err, errNotOwner), errors.As(err, &unserved):
				m.rec.write(history.Event{Kind: history.Note, F: history.NotAchieved, Key: unserved.key, Msg: name + ": " + err.Error()})
				stuck = true
			case err != nil:
				return fmt.Errorf("%s: %w", name, err)
			case m.steps.needsAnotherTry(name):
				queue = slices.Insert(queue, i+1, name)
				planLength++
				repeated[name] = false
			}
		}
		// A rollout takes the place of the second late write, unless that one could try another way.
		displaced := name == plan.Rollout && !m.holds.certain && len(m.holds.at) > 0 && m.holds.count == 1
		if i == len(queue)-1 && (displaced || m.holds.failure() != nil) && len(queue) < planLength+extraLateWrites {
			queue = append(queue, plan.LateWrite)
		}
	}
	achieved[plan.LateWrite] = achieved[plan.LateWrite] && m.holds.failure() == nil
	for _, name := range required {
		missed := m.noteStep(name)
		if achieved[name] && !missed {
			m.rec.write(history.Event{Kind: history.Note, F: history.Achieved, Msg: name})
		}
	}
	for _, step := range []string{plan.Waiters, lostGrant, plan.LostAcquire, plan.AcquireCrash, lateExtension, plan.LateGrant} {
		m.noteStep(step)
	}
	m.noteHolds()
	if took := time.Since(start) - deploying; planned > 0 && took > 2*planned && !stuck && m.traits.paced {
		m.rec.write(history.Event{Kind: history.Note, F: history.NotAchieved, Msg: history.SlowScenarios + fmt.Sprintf(
			"the scenarios took %v instead of about %v, because takeovers were slow or the machine is overloaded", took.Round(time.Second), planned.Round(time.Second))})
	}
	return nil
}

func (m *aimer) noteImpacts() {
	for _, name := range []string{plan.Rollout, plan.Upgrade, plan.Rollback, plan.Scale} {
		if i := m.impacts[name]; i != nil && i.stopped > 0 {
			m.rec.write(history.Event{Kind: history.Note, F: history.Measured, Msg: name + ": " + i.String()})
		}
	}
}

// someKeys returns the keys that a scenario sends requests for.
func (m *aimer) someKeys() []string {
	keys := slices.Clone(m.workload.keys())
	m.rng.Shuffle(len(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
	return keys[:min(len(keys), aimedKeys)]
}

// run tries a scenario on each replica in turn, until one turns out to be an owner.
// Adapters need not report owners.
func (m *aimer) run(ctx context.Context, name string) error {
	if plan.IsDeployment(name) {
		return m.deploy(ctx, name)
	}
	if name == plan.PowerLoss {
		return m.powerLoss(ctx)
	}
	keys := m.someKeys()
	defer background(ctx, func(ctx context.Context) { m.workload.readEverywhere(ctx, m, keys, m.fleet.replicas) })()
	attempts := len(m.fleet.replicas)
	if m.traits.epochs && slices.Contains(required, name) {
		attempts *= 2 // the keys may have moved to a replica that has had its turn
	}
	var untried []Replica
	for n := range attempts {
		if len(untried) == 0 {
			untried = slices.Clone(m.fleet.replicas)
		}
		if err := m.fleet.awaitReady(ctx); err != nil {
			return err
		}
		if err := m.workload.awaitServed(ctx, m, keys, m.next); err != nil {
			return err
		}
		i := m.likelyOwner(untried, keys)
		if few := minority(m.fleet.replicas); n == 0 && len(few) > 0 { // its keys are likely to move to the other release
			i = slices.Index(names(untried), few[m.likelyOwner(few, keys)].Name)
		}
		t := m.newAttempt(name, keys)
		t.aimAt(untried[i])
		t.again = n >= len(m.fleet.replicas)
		untried = slices.Delete(untried, i, i+1)
		err := m.workload.play(ctx, t)
		if failed := t.finish(ctx); failed != nil {
			return failed
		}
		if err == nil && !t.doubtful {
			return m.workload.verify(ctx, m, keys, m.next)
		} else if err != nil && !errors.Is(err, errNotOwner) {
			return err
		}
	}
	if !m.traits.epochs {
		// Each replica was hit in turn, and the others served every key meanwhile.
		return m.workload.verify(ctx, m, keys, m.next)
	}
	return errNotOwner
}

// likelyOwner returns the index of the candidate that seems to own the most keys.
func (m *aimer) likelyOwner(candidates []Replica, keys []string) int {
	score := map[string]int{m.next.Name: 1}
	for _, r := range candidates {
		score[r.Name] += 2 * len(m.workload.ownedBy(r, keys))
	}
	best := 0
	for i, r := range candidates {
		if score[r.Name] > score[candidates[best].Name] {
			best = i
		}
	}
	return best
}
