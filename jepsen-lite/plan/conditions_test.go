package plan_test

import (
	"strings"
	"testing"
	"time"

	"example.com/tenure/jepsen-lite/plan"
)

func TestInvalidConditions(t *testing.T) {
	for want, change := range map[string]func(*plan.Plan){
		"conditions.sync 0s":       func(p *plan.Plan) { p.Conditions.Sync = 0 },
		"conditions.sync 1m0s":     func(p *plan.Plan) { p.Conditions.Sync = plan.Duration(time.Minute) },
		"conditions.round_trip 1s": func(p *plan.Plan) { p.Conditions.RoundTrip = plan.Duration(time.Second) },
		"faults[0].kind":           func(p *plan.Plan) { p.Faults[0].Kind = plan.SlowDisks },
	} {
		p := plan.Draw(1, plan.Options{Kinds: []string{plan.SlowDisks}})
		change(p)
		if err := p.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error about %s", err, want)
		}
	}
}
