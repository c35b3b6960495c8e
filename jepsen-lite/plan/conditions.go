package plan

import (
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/check"
)

// Conditions slow the cluster from the end of its bootstrap to the end of the run. Under them,
// faults occur one at a time, and the cluster must recover from each within [Plan.Available].
type Conditions struct {
	Sync      Duration `json:"sync,omitempty"`       // of every node's disk; see [SlowDisks]
	RoundTrip Duration `json:"round_trip,omitempty"` // between any two nodes; see [SlowLinks]
}

// Any reports whether there is a condition.
func (c Conditions) Any() bool { return c != Conditions{} }

const (
	// conditionsEvery is the number of default seeds per plan with conditions.
	conditionsEvery = 25
	maxCondition    = Duration(10 * time.Second)
	// recoveryGap is the pause between two faults. A fault is skipped if recovery takes longer.
	recoveryGap = Duration(5 * time.Second)
)

func isCondition(name string) bool {
	k, _ := kindOf(name)
	return k.lasting
}

// underConditions generates the rest of a plan whose kinds include a condition. It uses the
// product's default TTL and election timeout.
func (d *drawing) underConditions() {
	p := d.plan
	p.TTL = Duration(10 * time.Second)
	p.Margin = p.TTL / 10
	p.Election = Duration(400 * time.Millisecond)
	p.Available = 4 * p.TTL
	p.Liveness = p.Available + Duration(time.Second)
	if slices.Contains(p.Kinds, SlowDisks) {
		p.Conditions.Sync = Duration(d.between(100*time.Millisecond, 300*time.Millisecond))
	}
	if slices.Contains(p.Kinds, SlowLinks) {
		p.Conditions.RoundTrip = Duration(d.between(50*time.Millisecond, 300*time.Millisecond))
	}
	p.Coverage = make(map[string]int)
	if p.writes() {
		d.call(check.AcknowledgedData)
	}
	faults := slices.DeleteFunc(slices.Clone(p.Kinds), isCondition)
	if len(faults) == 0 {
		faults = []string{Kill, Partition, Pause, Transfer}
		p.Kinds = slices.Concat(p.Kinds, faults)
	}
	for at := recoveryGap; ; at += recoveryGap {
		k, _ := kindOf(faults[d.rng.IntN(len(faults))])
		f := Fault{Kind: k.name, At: at}
		if !k.instant {
			f.For = Duration(d.between(max(k.shortest, time.Second), 5*time.Second))
		}
		if f.Ends() > time.Duration(p.Safety) {
			return
		}
		k.draw(d, &f)
		if (k.name == Kill || k.name == Pause) && d.one(2) {
			f.Targets = []string{Leader} // conditions matter most in elections
		}
		if len(f.Targets) > 0 && d.timely(&f) {
			p.Faults = append(p.Faults, f)
		}
		at += f.For
	}
}

func (p *Plan) validateConditions() error {
	for _, c := range []struct {
		field, kind string
		value       Duration
	}{
		{"conditions.sync", SlowDisks, p.Conditions.Sync},
		{"conditions.round_trip", SlowLinks, p.Conditions.RoundTrip},
	} {
		if c.value < 0 || c.value > maxCondition || (c.value > 0) != slices.Contains(p.Kinds, c.kind) {
			return invalid(c.field, c.value, "above 0s and at most %v if \"kinds\" has %s, and otherwise 0s", maxCondition, c.kind)
		}
	}
	return nil
}
