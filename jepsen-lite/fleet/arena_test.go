package fleet

import (
	"time"

	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/relay"
)

// testArena returns the arena of a service whose replicas have not been started.
func testArena(c Config, replicas ...Replica) (*Arena, *requests) {
	c.Logf = func(string, ...any) {}
	a := newArena(c, relay.New(), newRequests)
	a.fleet.replicas = replicas
	return a, a.workload.(*requests)
}

// testAttempt returns an attempt on the first replica.
func testAttempt(a *Arena, scenario string, ttl, limit time.Duration, keys ...string) *attempt {
	t := newAimer(a, &plan.Plan{TTL: plan.Duration(ttl), Available: plan.Duration(limit)}).newAttempt(scenario, keys)
	t.aimAt(a.fleet.replicas[0])
	return t
}

var r1, r2 = Replica{Name: "r1"}, Replica{Name: "r2"}
