package fleet

import (
	"errors"
	"testing"
	"time"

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
