package fleet

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// A scripted workload gives the outcomes of a scenario's step in turn, and repeats the last.
type scripted struct {
	workload
	outcomes []error
	tries    int
}

func (s *scripted) play(_ context.Context, t *attempt) error {
	t.aimer.steps.add(t.scenario, s.outcomes[min(s.tries, len(s.outcomes)-1)])
	s.tries++
	return nil
}

func TestMissedStepIsRepeatedAndNeverCounts(t *testing.T) {
	missed := errors.New("too slow")
	for name, c := range map[string]struct {
		outcomes []error
		tries    int
		notes    string
	}{
		"the first try":     {[]error{nil}, 1, history.Achieved},
		"the second try":    {[]error{missed, nil}, 2, history.Achieved},
		"never":             {[]error{missed}, stepTries, history.NotAchieved},
		"it does not apply": {[]error{inapplicable("no relay")}, 1, history.Untested + " " + history.Achieved},
	} {
		synctest.Test(t, func(t *testing.T) {
			a, _ := testArena(Config{}, Replica{Name: "r1", Listen: []string{""}})
			s := &scripted{workload: a.workload, outcomes: c.outcomes}
			a.workload = s
			err := a.aim(t.Context(), &plan.Plan{TTL: plan.Duration(time.Second), Aimed: []string{plan.Overlap}})
			var notes []string
			for _, e := range a.rec.early {
				notes = append(notes, e.F)
			}
			if got := strings.Join(notes, " "); err != nil || s.tries != c.tries || got != c.notes {
				t.Errorf("%s: %d tries with the notes %q, want %d with %q (error %v)", name, s.tries, got, c.tries, c.notes, err)
			}
		})
	}
}

func TestOverloadIsNamed(t *testing.T) {
	for _, c := range []struct {
		load  float64
		delay time.Duration
		want  string
	}{
		{3, time.Second, ""},
		{40, 0, "its load average reached 40 on 2 CPUs"},
		{0, 20 * time.Second, "jepsen-lite waited for a CPU for 20.0s of 60.0s"},
	} {
		if got := describeOverload(c.load, 2, c.delay, time.Minute); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}
