package virtual

import (
	"context"
	"slices"
	"strconv"

	"example.com/tenure/jepsen-lite/plan"
)

// missChange grows a cluster of n nodes to 2n-1 while the targets are down. It then
// kills the other original nodes and restarts the targets. The targets and the new
// members, which they have never heard of, are a majority and must elect a leader.
func (a *arena) missChange(f *plan.Fault, lagging []string) func() {
	if len(lagging) == 0 || 2*len(lagging) >= a.plan.Nodes {
		a.note("missed-change skipped: its targets must be a minority of the nodes")
		return nil
	}
	if !a.awaitHealthy() {
		return nil
	}
	restartLagging := a.kill(f, lagging)
	spares := make([]*server, a.plan.Nodes-1)
	for i := range spares {
		spares[i] = a.startSpare()
	}
	for _, s := range spares {
		a.awaitMember(s)
	}
	others := slices.DeleteFunc(a.plan.Hosts()[:a.plan.Nodes], func(name string) bool { return slices.Contains(lagging, name) })
	restartOthers := a.kill(f, others)
	restartLagging()
	a.expectLeader(a.nodes[lagging[0]], others)
	restartOthers()
	for _, s := range spares {
		s.mayStopNow()
		a.remove(s)
		s.crash()
	}
	return nil
}

// startSpare starts an empty node that joins the cluster under a new name.
func (a *arena) startSpare() *server {
	s := a.newServer("x" + strconv.FormatUint(a.NextID(), 10))
	s.joins = true
	if err := s.start(); err != nil {
		a.fail("%w", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.spares = append(a.spares, s)
	return s
}

// expectLeader checks that a request to s commits while other nodes are down.
func (a *arena) expectLeader(s *server, down []string) {
	limit := a.plan.BootstrapTakes()
	ctx, cancel := context.WithTimeout(a.ctx, limit)
	defer cancel()
	if err := a.awaitCommit(ctx, s); err != nil {
		a.breach(s.name, "is in a connected majority that has no leader after %v without %v: %v", limit, down, err)
	}
}
