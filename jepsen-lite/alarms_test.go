package jepsenlite_test

import (
	"strings"
	"testing"
	"time"

	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/plan"
)

func TestAlarmsUnderFaults(t *testing.T) {
	if testing.Short() {
		t.Skip("slow; run without -short")
	}
	p := plan.Draw(1, plan.Options{Safety: 15 * time.Second, Workload: []string{plan.Alarms}, Kinds: []string{plan.KillHolder, plan.PauseHolder}})
	var out strings.Builder
	r, err := jepsenlite.RunPlan(t, p, jepsenlite.Options{Dir: t.TempDir(), Out: &out})
	if err != nil || r.Judgement.Verdict != check.Valid {
		t.Errorf("want a valid run: %v\n%s", err, &out)
	}
}
