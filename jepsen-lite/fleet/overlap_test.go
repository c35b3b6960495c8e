package fleet

import (
	"errors"
	"testing"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// Without the owners' names, the scenario can hit a replica with one key although another has several.
func TestOverlapIsRepeatedIfItsVictimHadOneKey(t *testing.T) {
	for want, keys := range map[int][]string{1: {"k1"}, stepTries: {"k1", "k2", "k3"}} {
		a, _ := testArena(Config{}, r1)
		try := testAttempt(a, plan.Overlap, time.Hour, 0, keys...)
		steps := try.aimer.steps
		for again := true; again; again = steps.needsAnotherTry(plan.Overlap) {
			steps.add(plan.Overlap, try.missedOverlap(keys[:1]))
		}
		if got := steps[plan.Overlap]; got.tries != want || got.happened || got.missed() {
			t.Errorf("with the keys %v, got %+v; want a step that does not apply after %d tries", keys, got, want)
		}
	}
}

func TestOverlapNeedsASecondKeyWithAWrite(t *testing.T) {
	a, _ := testArena(Config{}, r1)
	try := testAttempt(a, plan.Overlap, time.Hour, 0, "k1", "k2", "k3")
	try.idle = []string{"k1", "k2"}
	if try.missedOverlap([]string{"k1", "k2"}) == nil {
		t.Error("the step counts although the victim owned only idle keys")
	}
	if err := try.missedOverlap([]string{"k1", "k3"}); err != nil {
		t.Error(err)
	}
}

func TestVictimWithFewKeysHidesNoEarlierMiss(t *testing.T) {
	a, _ := testArena(Config{}, r1)
	try := testAttempt(a, plan.Overlap, time.Hour, 0, "k1", "k2")
	steps, late := try.aimer.steps, errors.New("too late")
	steps.add(plan.Overlap, late)
	for steps.needsAnotherTry(plan.Overlap) {
		steps.add(plan.Overlap, try.missedOverlap([]string{"k1"}))
	}
	if got := steps[plan.Overlap]; !got.missed() || got.err != late {
		t.Errorf("got %+v, want the first miss", got)
	}
}

func TestOverlapIsUntestedUnlessAHeldWriteIsRead(t *testing.T) {
	for _, landed := range []bool{false, true} {
		a, q := testArena(Config{}, r1)
		try := testAttempt(a, plan.Overlap, time.Hour, 0, "k1")
		old, held := q.values.next("k1"), q.values.next("k1")
		q.values.track("k1", held)
		try.held.values = history.SetOf(old, held) // The message rewrites the whole list.
		a.rec.expect(try.pendingValues())
		read := history.Event{Kind: history.OK, F: history.List, Key: "k1", Values: history.SetOf(old)}
		if landed {
			read.Values.Add(held)
		}
		a.rec.write(read)
		a.noteUnreadWrites()
		if last := a.rec.early[len(a.rec.early)-1]; (last.F == history.Untested) == landed {
			t.Errorf("the write has landed: %t, and the last event is %+v", landed, last)
		}
	}
}
