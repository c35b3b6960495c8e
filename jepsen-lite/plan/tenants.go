package plan

import (
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/check"
)

// evictWithin is how soon package fleet promises that an unreachable replica
// gives up its tenants.
const evictWithin = 30 * time.Second

// hasTenants reports whether the replicas form a fleet.
func (p *Plan) hasTenants() bool { return p.Works(Tenants) || p.onDemand() }

func (p *Plan) onDemand() bool { return p.Works(OnDemand) || p.Works(Alarms) }

// Forwards reports whether replicas forward HTTP requests to each other.
func (p *Plan) Forwards() bool { return p.hasTenants() && anyForwards(p.Kinds) }

func anyForwards(kinds []string) bool {
	return slices.ContainsFunc(kinds, func(name string) bool { k, _ := kindOf(name); return k.forwards })
}

// eviction returns how soon an unreachable replica must give up its tenants, or 0
// if the plan cannot check that. The check needs two witnesses and no other fault.
func (p *Plan) eviction() time.Duration {
	if p.Replicas < 3 || len(p.Faults) != 1 {
		return 0
	}
	if f := p.Faults[0]; f.Kind != Unreachable || len(f.Targets) != 1 || time.Duration(f.For) <= evictWithin {
		return 0
	}
	return evictWithin
}

// onlyUnreachable generates a plan that checks eviction, and reports whether it did.
// It does if Unreachable is the only kind, and for a fifth of the seeds that chose it.
func (d *drawing) onlyUnreachable(given bool) bool {
	p := d.plan
	f := Fault{Kind: Unreachable, At: Duration(10 * time.Second), For: p.Safety - Duration(10*time.Second)}
	if !slices.Contains(p.Kinds, Unreachable) || time.Duration(f.For) <= evictWithin || len(p.Kinds) > 1 && (given || !d.one(5)) {
		return false
	}
	p.Replicas = max(p.Replicas, 3)
	d.replica(&f)
	p.Kinds, p.Faults, p.Coverage = []string{Unreachable}, []Fault{f}, map[string]int{check.AcknowledgedData: 1}
	return true
}
