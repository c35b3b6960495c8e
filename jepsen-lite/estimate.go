package jepsenlite

import (
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/plan"
)

// estimate returns about how long the run takes if the program supports all faults, and a takeover
// needs one TTL.
func (r *run) estimate() time.Duration {
	c := &r.cfg
	p := r.given
	if p == nil {
		var kinds []string
		for _, kind := range r.kinds() {
			kinds = append(kinds, plan.FleetKind(kind))
		}
		p = r.draw(c.Keys, kinds, false, false)
	}
	startAndEnd := c.TTL + 2*time.Second + 2*c.Delay
	sum := startAndEnd + p.AimedTime() + time.Duration(p.Safety)
	for i, name := range p.Aimed {
		first := slices.Index(p.Aimed, name) == i // the run skips repetitions if it is behind schedule
		switch {
		case name == plan.ServerRestart:
			sum += time.Duration(len(c.Servers))*(c.TTL*5/4+2*time.Second) - c.TTL - time.Second
		case first && c.Work != nil && (name == plan.LateWrite || name == plan.Overlap): // they pause each replica
			sum += time.Duration(c.Replicas-1) * (c.TTL*3/2 + time.Second)
		case first:
			sum += time.Second
		}
	}
	if c.Done != nil { // the run watches jobs for a TTL after each fault
		sum += time.Duration(min(len(p.Aimed), 10)+c.Replicas) * c.TTL
	}
	return sum.Round(5 * time.Second)
}
