package virtual

import (
	"context"
	"syscall"
	"time"

	"example.com/tenure/jepsen-lite/plan"
)

// Block stops the connections that one host opens to another, as a firewall does: they
// pass nothing in either direction, and new ones hang. Connections that the other host
// opens still work. The returned function removes the block.
func (n *Net) Block(from, to string) (heal func()) {
	change := func(by int) {
		n.change(from, to, func(l *link) { l.blocks += by })
		n.change(to, from, func(*link) {}) // wakes the readers of responses
	}
	change(1)
	breaking := time.AfterFunc(brokenAfter, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		for c := range n.conns {
			if c.out.opened == n.link(from, to) {
				c.breakOff(syscall.ETIMEDOUT)
			}
		}
	})
	return func() {
		breaking.Stop()
		change(-1)
	}
}

// blockInbound keeps all hosts from connecting to the targets, whose own connections
// still work. Every other node must serve requests again within 5 s, or ten election timeouts.
func (a *arena) blockInbound(_ *plan.Fault, targets []string) func() {
	if len(targets) != 1 || a.plan.Nodes < 3 {
		a.note("no-inbound skipped: it needs one target and at least three nodes")
		return nil
	}
	if !a.awaitHealthy() {
		return nil
	}
	target := targets[0]
	heal := each(a.plan.Hosts(), func(host string) func() { return a.net.Block(host, target) })
	a.probeBlock(target)
	limit := max(5*time.Second, 10*time.Duration(a.plan.Election))
	if !a.sleep(limit - time.Second) {
		return heal
	}
	ctx, cancel := context.WithTimeout(a.ctx, a.allowing(time.Second))
	defer cancel()
	for name, s := range a.nodes {
		n, _ := s.running()
		if n == nil || name == target {
			continue
		}
		if _, err := n.Members(ctx); err != nil && a.ctx.Err() == nil {
			a.breach(name, "serves no request %v after connections to %s were blocked: %v", a.allowing(limit), target, err)
			break
		}
	}
	return heal
}

// probeBlock fails the run unless only the connections to a node are blocked.
func (a *arena) probeBlock(target string) {
	other := plan.NodeName(0)
	if other == target {
		other = plan.NodeName(1)
	}
	if _, passed := a.net.ping(other, target, leeway); passed {
		a.fail("connections to %s are blocked and pass bytes", target)
	}
	if err := a.net.Probe(target, other); err != nil {
		a.fail("%w", err)
	}
}
