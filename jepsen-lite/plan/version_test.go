package plan_test

import (
	"strings"
	"testing"
	"time"

	"example.com/tenure/jepsen-lite/plan"
)

func TestPlansHaveTheOldestVersionThatFits(t *testing.T) {
	for name, c := range map[string]struct {
		plan *plan.Plan
		want int
	}{
		plan.Kill:         {plan.Draw(1, plan.Options{Kinds: []string{plan.Kill}}), 1},
		plan.Crash:        {aimed(1, time.Second, time.Minute, plan.KillHolder), 2},
		plan.LostResponse: {aimed(1, time.Second, time.Minute, plan.Reset), 3},
		plan.LostSession:  {aimed(1, time.Second, time.Minute, plan.HalfOpen), 3},
		plan.NoInbound:    {plan.Draw(1, plan.Options{Kinds: []string{plan.NoInbound}}), 3},
		plan.SlowDisks:    {plan.Draw(1, plan.Options{Kinds: []string{plan.SlowDisks, plan.NoInbound}}), 4},
		plan.SlowLinks:    {plan.Draw(1, plan.Options{Kinds: []string{plan.SlowLinks}}), 4},
	} {
		if err := c.plan.Validate(); err != nil || c.plan.Version != c.want {
			t.Errorf("%s: version %d, %v; want version %d", name, c.plan.Version, err, c.want)
		}
		c.plan.Version--
		if err := c.plan.Validate(); err == nil || !strings.Contains(err.Error(), "invalid version") {
			t.Errorf("%s with version %d: got %v, want an invalid version", name, c.plan.Version, err)
		}
	}
}

// Earlier releases must refuse these scenarios by the plan's version, and 0.12.0 must accept them.
func TestScenariosOfVersion9(t *testing.T) {
	for _, name := range []string{"waiters", "acquire-crash", "server-outage", "late-grant"} {
		p := aimed(1, time.Second, time.Minute, plan.KindsOf(plan.Fleet)...)
		p.Aimed = []string{name}
		p.Version = 9
		if err := p.Validate(); err != nil {
			t.Errorf("%s with version 9: %v", name, err)
		}
		p.Version = 8
		if err := p.Validate(); err == nil || !strings.Contains(err.Error(), "9 in a plan with "+name) {
			t.Errorf("%s with version 8: got %v, want an invalid version", name, err)
		}
	}
}
