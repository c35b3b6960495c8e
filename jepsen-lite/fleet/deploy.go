package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// This file has the scenarios that stop and start replicas as a deployment does.

// noTerminate says why a run has no rollout.
const noTerminate = "the replicas cannot be stopped gracefully, so their shutdown code never ran. With --kill, also pass --stop (in Go, implement Terminator)"

// A deployment is one of these scenarios.
type deployment struct {
	aimer    *aimer
	cfg      *Config
	fleet    *supervisor
	workload workload

	scenario string
	keys     []string
	impact   *impact
}

func (m *aimer) newDeployment(scenario string) *deployment {
	if m.impacts[scenario] == nil {
		m.impacts[scenario] = new(impact)
	}
	return &deployment{aimer: m, cfg: m.cfg, fleet: m.fleet, workload: m.workload, scenario: scenario, keys: m.someKeys(), impact: m.impacts[scenario]}
}

// deploy runs a scenario. If the keys are not served, it stops and makes the run inconclusive.
func (m *aimer) deploy(ctx context.Context, scenario string) error {
	d := m.newDeployment(scenario)
	err := d.run(ctx)
	switch unserved := new(unservedError); {
	case errors.Is(err, errors.ErrUnsupported) && scenario == plan.Rollout && !m.cfg.Replace:
		m.rec.untested("scenario %s: %s", scenario, noTerminate)
		return nil
	case errors.As(err, &unserved) && ctx.Err() == nil && (d.impact.requests > 0 || scenario != plan.Rollout || m.cfg.Replace):
		m.rec.write(history.Event{Kind: history.Note, F: history.Inconclusive, Msg: fmt.Sprintf("the scenario %s did not finish: %v", scenario, err)})
	}
	return err
}

func (d *deployment) run(ctx context.Context) error {
	if err := d.fleet.awaitReady(ctx); err != nil {
		return err
	}
	err := d.workload.awaitServed(ctx, d.aimer, d.keys, d.aimer.next)
	if err != nil {
		return err
	}
	old := slices.DeleteFunc(slices.Clone(d.fleet.replicas), func(r Replica) bool { return r.Upgraded })
	upgraded := slices.DeleteFunc(slices.Clone(d.fleet.replicas), func(r Replica) bool { return !r.Upgraded })
	switch d.scenario {
	case plan.Rollout:
		err = d.inTurn(d.fleet.replicas, len(d.fleet.replicas), func(r Replica) error { return d.roll(ctx, r, r.Upgraded) })
	case plan.Upgrade:
		err = d.inTurn(old, 1, func(r Replica) error { return d.roll(ctx, r, true) })
	case plan.Rollback:
		err = d.inTurn(upgraded, len(upgraded), func(r Replica) error { return d.roll(ctx, r, false) })
	case plan.Scale:
		err = d.scale(ctx)
	}
	if err != nil {
		return err
	}
	if d.cfg.Init != nil && d.cfg.Ready == nil {
		nemesis.Sleep(ctx, joinTime)
	}
	return d.workload.verify(ctx, d.aimer, d.keys, d.aimer.next)
}

// inTurn calls do for up to n of the replicas. It prefers owners, whose shutdown has the most to do.
func (d *deployment) inTurn(replicas []Replica, n int, do func(Replica) error) error {
	left := slices.Clone(replicas)
	for range min(n, len(left)) {
		i := d.aimer.likelyOwner(left, d.keys)
		if err := do(left[i]); err != nil {
			return err
		}
		left = slices.Delete(left, i, i+1)
	}
	return nil
}

// roll restarts or replaces a replica, with the old or the new release.
func (d *deployment) roll(ctx context.Context, r Replica, upgraded bool) error {
	if d.cfg.Replace {
		if err := d.join(ctx, 1, upgraded); err != nil {
			return err
		}
		return d.leave(ctx, r)
	}
	return d.step(ctx, []Replica{r}, func(t *attempt) error {
		if err := d.shutDown(ctx, t); err != nil {
			return err
		}
		replicas := slices.Clone(d.fleet.replicas)
		replicas[slices.Index(names(replicas), r.Name)].Upgraded = upgraded
		if err := d.fleet.setReplicas(replicas); err != nil {
			return err
		}
		return d.fleet.start(ctx, d.fleet.named(r.Name))
	})
}

// scale adds replicas, and removes as many. Only a platform that replaces replicas may remove old ones.
func (d *deployment) scale(ctx context.Context) error {
	extra := d.cfg.Scale - d.cfg.Replicas
	if err := d.join(ctx, extra, false); err != nil {
		return err
	}
	removable := d.fleet.replicas
	if !d.cfg.Replace {
		removable = d.fleet.replicas[d.cfg.Replicas:]
	}
	return d.inTurn(removable, extra, func(r Replica) error { return d.leave(ctx, r) })
}

// join starts replicas with new names, addresses and directories.
func (d *deployment) join(ctx context.Context, n int, upgraded bool) error {
	added, err := d.fleet.addReplicas(n, upgraded)
	if err != nil {
		return err
	}
	return d.step(ctx, added, func(*attempt) error {
		for _, r := range added {
			if err := d.fleet.start(ctx, r); err != nil {
				return err
			}
		}
		return nil
	})
}

// leave stops a replica permanently.
func (d *deployment) leave(ctx context.Context, r Replica) error {
	err := d.step(ctx, []Replica{r}, func(t *attempt) error { return d.shutDown(ctx, t) })
	if d.fleet.member(r).stage.Load() != stopped {
		return err
	}
	return cmp.Or(d.fleet.setReplicas(d.fleet.except(r)), err)
}

// step stops or starts some replicas under load. It then waits until they are ready, and until
// every key is served.
func (d *deployment) step(ctx context.Context, changing []Replica, change func(*attempt) error) (err error) {
	t := d.aimer.newAttempt(d.scenario, d.keys)
	t.aimAt(changing[0])
	defer func() { err = cmp.Or(t.finish(ctx), err) }()
	replicas, gap := d.fleet.replicas, d.aimer.ttl/50
	defer background(ctx, func(ctx context.Context) { d.workload.readEverywhere(ctx, d.aimer, d.keys, replicas) })()
	t.stream(ctx, d.workload.balance(t.victim, d.impact), d.keys, replicas[:1], gap)
	// These clients ignore that a replica is stopping. They start one after another, so that some
	// request arrives in a replica's first and last moments.
	for _, key := range d.keys {
		if slices.Contains(d.writtenKeys(), key) {
			t.stream(ctx, d.workload.write, []string{key}, changing, gap)
		}
		t.stream(ctx, d.workload.read, []string{key}, changing, gap)
		nemesis.Sleep(ctx, retryWait/aimedKeys)
	}
	id := t.record(plan.Rollout, names(changing))
	end := t.healOnce(id, func(context.Context) error { return nil })
	err = change(t)
	if errors.Is(err, errors.ErrUnsupported) {
		d.fleet.faults.retract(id)
	}
	if err != nil {
		return err
	}
	if err := cmp.Or(d.fleet.awaitReady(ctx), end(ctx)); err != nil {
		return err
	}
	d.aimer.next = t.victim
	if d.fleet.member(t.victim).stage.Load() == stopped {
		d.aimer.next = t.others[0]
	}
	nemesis.Sleep(ctx, landingTime)
	return d.workload.awaitServed(ctx, d.aimer, d.keys, d.aimer.next)
}

// writtenKeys returns the keys that clients write through a stopping or starting replica: half of
// them, none or three quarters, in turn. The others are only read there, because a write that the store rejects
// would tell the replica that it has lost the key before a read could be stale.
func (d *deployment) writtenKeys() []string {
	counts := []int{(len(d.keys) + 1) / 2, 0, len(d.keys) - (len(d.keys)+2)/4}
	return d.keys[:counts[d.impact.stopped%len(counts)]]
}

// shutDown stops the victim with writes in flight, while the other replicas try to take its keys.
func (d *deployment) shutDown(ctx context.Context, t *attempt) error {
	undelay := func(context.Context) error { return nil }
	if requests := links([]string{t.victim.Name}, t.servers()); len(requests) > 0 && t.may(plan.Slow) {
		var err error // the delay lets a successor act between two steps of the shutdown
		undelay, err = t.inject(ctx, plan.Fault{Kind: plan.Slow, Targets: requests, Delay: plan.Duration(min(stepDelay, t.ttl/50))})
		if err != nil {
			return err
		}
	}
	written, twice := d.writtenKeys(), []Replica{t.victim, t.victim}
	direct := t.stream(ctx, t.workload.write, written, twice, 0)
	untilSignal := t.stream(ctx, t.workload.write, d.keys[len(written):], twice, 0) // every key has writes in flight at the signal
	rivals := t.stream(ctx, t.workload.write, t.keys, t.others, 0)
	nemesis.Sleep(ctx, burstTime)
	if len(written) == 0 {
		untilSignal.stop() // no later write may tell this replica that it has lost a key
	}
	time.AfterFunc(stepDelay/4, untilSignal.stop)
	time.AfterFunc(t.ttl/8, direct.stop)
	time.AfterFunc(t.ttl/8, rivals.stop)
	done := t.fleet.waiting(t.victim.Name+" to exit", t.cfg.Grace)
	killed, err := t.fleet.terminate(ctx, t.victim)
	done()
	if err == nil {
		d.impact.stopped++
	}
	if killed && ctx.Err() == nil {
		t.rec.write(history.Event{Kind: history.Note, F: history.Measured, Node: t.victim.Name,
			Msg: fmt.Sprintf("%s: %s had to be killed, because it still ran %v after SIGTERM", t.scenario, t.victim.Name, t.cfg.Grace)})
	}
	return errors.Join(err, undelay(ctx))
}

// minority returns the replicas of the rarer release, or nil unless the fleet is mixed.
func minority(replicas []Replica) []Replica {
	byRelease := make(map[bool][]Replica)
	for _, r := range replicas {
		byRelease[r.Upgraded] = append(byRelease[r.Upgraded], r)
	}
	return byRelease[len(byRelease[true]) <= len(byRelease[false])]
}

// renamed returns the plan with the current replicas in the place of those that they have replaced.
func (a *Arena) renamed(p *plan.Plan) *plan.Plan {
	current := make(map[string]string)
	for i, r := range a.fleet.replicas {
		current[plan.ReplicaName(i)] = r.Name
	}
	out := *p
	out.Faults = slices.Clone(p.Faults)
	for i, f := range p.Faults {
		out.Faults[i].Targets = nil
		for _, target := range f.Targets {
			from, to, isLink := plan.Ends(target)
			target = cmp.Or(current[from], from)
			if isLink {
				target = plan.Link(target, cmp.Or(current[to], to))
			}
			out.Faults[i].Targets = append(out.Faults[i].Targets, target)
		}
	}
	return &out
}
