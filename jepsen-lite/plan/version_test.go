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
