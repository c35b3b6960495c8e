package virtual_test

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/tenure/internal/longtest"
	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/virtual"
)

// carryOut runs a plan and returns its history.
func carryOut(t *testing.T, p *plan.Plan) *history.History {
	t.Helper()
	path := filepath.Join(t.TempDir(), "history.jsonl")
	w, err := history.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	terms := p.Terms()
	terms.Tells = p.Tells()
	if err := virtual.Do(t, virtual.Run{Plan: p, History: w, Terms: terms}); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	h, err := history.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// wholly carries out a plan until a run of it has all of its faults: one that
// waits for a replica to come to a point may wait in vain. Where no run has them
// the test is skipped, for it could not show what it is for. None may break a
// promise.
func wholly(t *testing.T, p *plan.Plan) *history.History {
	t.Helper()
	const runs = 10
	for range runs {
		h := carryOut(t, p)
		j := check.Judge(h)
		for _, v := range j.Violations() {
			t.Error(check.Explain(h, v))
		}
		if len(h.Faults) == len(p.Faults) {
			return h
		}
	}
	longtest.Missed(t, "none of %d runs had all %d faults of the plan", runs, len(p.Faults))
	return nil
}

// Whatever kinds of faults exist, each on its own, the product breaks no
// promise, every checker has something to judge, and each fault is taken,
// probed and healed.
func TestEachKindOfFault(t *testing.T) {
	longtest.Require(t)
	for i, kind := range plan.KindsOf(plan.Virtual) {
		t.Run(kind, func(t *testing.T) {
			const runs = 5
			seed := uint64(i + 1)
			for range runs {
				var p *plan.Plan
				for ; p == nil || len(p.Faults) == 0; seed += 100 {
					p = plan.Draw(seed, plan.Options{Safety: 15 * time.Second, Kinds: []string{kind}})
				}
				if checkFaults(t, p) {
					return
				}
			}
			longtest.Missed(t, "none of %d runs was conclusive", runs)
		})
	}
}

// checkFaults runs a plan, and checks that its faults were injected and healed without a violation.
func checkFaults(t *testing.T, p *plan.Plan) (conclusive bool) {
	h := carryOut(t, p)
	j := check.Judge(h)
	for _, v := range j.Violations() {
		t.Error(check.Explain(h, v))
	}
	waits := p.Faults[0].Waits() || p.Conflict(&p.Faults[0], &p.Faults[0]) // those may wait in vain or be skipped
	if len(h.Faults) > len(p.Faults) || len(h.Faults) < len(p.Faults) && !waits {
		t.Errorf("%d of %d faults were taken", len(h.Faults), len(p.Faults))
	}
	if j.Verdict == check.Unknown || len(h.Faults) == 0 {
		t.Logf("seed %d shows nothing: %d faults, %q", p.Seed, len(h.Faults), j.Reasons)
		return false
	}
	if open := slices.IndexFunc(h.Faults, func(s history.Span) bool { return s.To == history.Never }); open >= 0 {
		t.Errorf("a fault was not healed: %+v", h.Faults[open])
	}
	return true
}

// Replicas that embed a node share its fate, whichever of the two a fault
// names: after a kill of either the replica is another owner.
func TestEmbeddedReplicasShareTheFateOfTheirNodes(t *testing.T) {
	longtest.Require(t)
	p := plan.Draw(1, plan.Options{Safety: 12 * time.Second, Kinds: []string{plan.Kill, plan.KillHolder, plan.PauseHolder, plan.PauseGate, plan.KillSuccessor}})
	p.Nodes, p.Replicas, p.Embedded, p.Keys = 3, 3, 2, 4
	at := func(seconds float64) plan.Duration { return plan.Duration(seconds * float64(time.Second)) }
	p.Faults = []plan.Fault{
		{Kind: plan.Kill, At: at(1), For: at(0.5), Targets: []string{"n1"}},
		{Kind: plan.KillHolder, At: at(3), For: at(0.5), Targets: []string{"r1", "r3"}},
		{Kind: plan.PauseHolder, At: at(5), For: at(1), Targets: []string{"r2", "r3"}},
		{Kind: plan.PauseGate, At: at(6.5), For: at(1), Targets: []string{"r1"}, Point: plan.AfterWrite},
		{Kind: plan.KillSuccessor, At: at(8), For: at(0.5), Targets: []string{"r2"}, Point: plan.Copied},
	}
	if err := p.Validate(); err != nil {
		t.Fatal(err)
	}
	h := wholly(t, p)
	owners := make(map[string]map[string]bool)
	for _, op := range h.Ops {
		if op.Invoke.F != history.Acquire || op.Outcome != history.OK {
			continue
		}
		replica, _, _ := strings.Cut(op.Invoke.Owner, "/")
		if owners[replica] == nil {
			owners[replica] = make(map[string]bool)
		}
		owners[replica][op.Invoke.Owner] = true
	}
	for replica, least := range map[string]int{"r1": 3, "r2": 2, "r3": 2} {
		if len(owners[replica]) < least {
			t.Errorf("%s was %d owners, want at least %d", replica, len(owners[replica]), least)
		}
	}
}

// A kill that strikes while a restart is under way or probed is a kill like
// any other: the node comes back when the last of them is over.
func TestKillsThatOverlap(t *testing.T) {
	longtest.Require(t)
	p := plan.Draw(1, plan.Options{Safety: 15 * time.Second, Kinds: []string{plan.Kill}})
	p.Nodes, p.Faults = 3, nil
	for i := range 12 {
		// Each leader that is killed is a node by its name too, soon after it
		// was started.
		at := 2*time.Second + time.Duration(i)*time.Second
		p.Faults = append(p.Faults, plan.Fault{Kind: plan.Kill, At: plan.Duration(at), For: plan.Duration(700 * time.Millisecond), Targets: []string{plan.Leader}})
		for n := range 3 {
			again := at + 700*time.Millisecond + time.Duration(i*n)*100*time.Microsecond
			p.Faults = append(p.Faults, plan.Fault{Kind: plan.Kill, At: plan.Duration(again), For: plan.Duration(200 * time.Millisecond), Targets: []string{plan.NodeName(n)}})
		}
	}
	if err := p.Validate(); err != nil {
		t.Fatal(err)
	}
	h := carryOut(t, p)
	for _, s := range h.Faults {
		if s.To == history.Never {
			t.Errorf("a kill was not healed: %+v", s)
		}
	}
}

// Faults of all kinds that keep a node from working may overlap on it in any
// way: it comes back when the last of them is over.
func TestFaultsThatOverlap(t *testing.T) {
	longtest.Require(t)
	kinds := []string{
		plan.Kill, plan.Pause, plan.Suspend, plan.DiskFail, plan.DiskHang, plan.BitFlip, plan.Membership, plan.ClockJump,
	}
	p := plan.Draw(1, plan.Options{Safety: 25 * time.Second, Kinds: kinds, Workload: []string{plan.Contended}})
	p.Nodes, p.Faults = 3, nil
	for i := range 100 {
		kind := kinds[i*7%len(kinds)]
		f := plan.Fault{Kind: kind, At: plan.Duration(2*time.Second + time.Duration(i)*200*time.Millisecond), Targets: []string{plan.NodeName(i / 9 % 3)}}
		if kind == plan.ClockJump {
			f.Delay = plan.Duration(time.Second)
		} else {
			f.For = plan.Duration(time.Duration(200+i%9*170) * time.Millisecond)
		}
		p.Faults = append(p.Faults, f)
	}
	if err := p.Validate(); err != nil {
		t.Fatal(err)
	}
	h := carryOut(t, p)
	for _, s := range h.Faults {
		if s.To == history.Never {
			t.Errorf("a fault was not healed: %+v", s)
		}
	}
}

// The other nodes start while the restored node, which is the only member, is down. They must
// join once it is back. They start in a random order, so the test runs the plan several times.
func TestKillDuringARestore(t *testing.T) {
	longtest.Require(t)
	p := plan.Draw(1, plan.Options{Safety: 8 * time.Second, Kinds: []string{plan.Kill, plan.Restore}, Workload: []string{plan.Contended}})
	second := plan.Duration(time.Second)
	p.Nodes = 5
	p.Faults = []plan.Fault{
		{Kind: plan.Restore, At: 2 * second, For: 2 * second, Targets: []string{"n1", "n2", "n3"}},
		{Kind: plan.Kill, At: 3 * second, For: 3 * second, Targets: []string{"n1"}},
	}
	for range 4 {
		wholly(t, p)
	}
}

// Nodes with a long election timeout take long to bootstrap their cluster, and are not blamed for it.
func TestBootstrapWithALongElectionTimeout(t *testing.T) {
	if testing.Short() {
		t.Skip("slow; run without -short")
	}
	p := plan.Draw(1, plan.Options{Safety: 5 * time.Second, Kinds: []string{plan.Slow}, Workload: []string{plan.Contended}})
	p.Election, p.Faults, p.Coverage = plan.Duration(8*time.Second), nil, nil
	wholly(t, p)
}

// A stale copy need not stop if no node can report the move, so a kill must not overlap it.
func TestConflictingFaultIsSkipped(t *testing.T) {
	p := plan.Draw(188, plan.Options{Safety: 6 * time.Second, Kinds: []string{plan.Kill, plan.StaleCopy}, Workload: []string{plan.Contended}})
	second := plan.Duration(time.Second)
	p.Faults = []plan.Fault{
		{Kind: plan.Kill, For: 2 * second, Targets: []string{"n2"}},
		{Kind: plan.StaleCopy, At: second, For: 5 * second, Targets: []string{"n1"}},
	}
	h := carryOut(t, p)
	noted := slices.ContainsFunc(h.Events, func(e history.Event) bool { return e.Kind == history.Note && e.F == plan.StaleCopy })
	if len(h.Faults) != 1 || !noted {
		t.Errorf("%d faults, noted %v; want only the kill, and a note", len(h.Faults), noted)
	}
}
