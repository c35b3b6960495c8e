package virtual

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/workload"
)

// Resolve implements nemesis.Arena.
func (a *arena) Resolve(name string) string {
	if name == plan.Leader {
		return a.leader()
	}
	return "" // only fleets have owners by that name
}

// A take injects a fault and returns the function that heals it, or nil if the fault is already
// over. Both fail the run unless a probe confirms their effect.
type take func(a *arena, f *plan.Fault, targets []string) (heal func())

// Take implements nemesis.Arena.
func (a *arena) Take(_ context.Context, f *plan.Fault, hosts []string) (nemesis.Heal, error) {
	if f.Kind == plan.IdleClients || f.Kind == plan.GreedyClients {
		crowd := a.net.Host("crowd")
		return nemesis.Clients{Dial: func(ctx context.Context, node string) (net.Conn, error) {
			return crowd.Dial(ctx, a.nodes[node].addr())
		}}.Take(f, hosts)
	}
	take := takes[f.Kind]
	if take == nil {
		return nil, errors.New("the virtual arena has no such fault")
	}
	return healing(take(a, f, hosts)), nil
}

func healing(heal func()) nemesis.Heal {
	if heal == nil {
		return nil
	}
	return func(context.Context) error {
		heal()
		return nil
	}
}

// takes maps each kind of fault to its implementation.
var takes = map[string]take{
	plan.Kill:          (*arena).kill,
	plan.KillHolder:    (*arena).killReplicas,
	plan.LastWill:      (*arena).killReplicas,
	plan.Pause:         (*arena).pause,
	plan.PauseHolder:   (*arena).pauseReplicas,
	plan.Suspend:       (*arena).suspend,
	plan.Clock:         (*arena).setClocks,
	plan.ClockJump:     (*arena).jumpClocks,
	plan.DiskFail:      (*arena).failDisks,
	plan.DiskFull:      (*arena).fillDisks,
	plan.DiskSlow:      (*arena).slowDisks,
	plan.DiskHang:      (*arena).hangDisks,
	plan.BitFlip:       (*arena).flipBits,
	plan.Membership:    (*arena).changeMembers,
	plan.Transfer:      (*arena).transfer,
	plan.Move:          (*arena).move,
	plan.DiskLost:      (*arena).loseDisks,
	plan.Restore:       (*arena).restore,
	plan.Twin:          (*arena).startTwins,
	plan.CopiedFolder:  (*arena).startTwins,
	plan.Descriptors:   (*arena).limitDescriptors,
	plan.MovingFloor:   (*arena).moveFloor,
	plan.StaleCopy:     (*arena).startStaleCopies,
	plan.MissedChange:  (*arena).missChange,
	plan.NoInbound:     (*arena).blockInbound,
	plan.AddressReused: (*arena).reuseAddresses,
	plan.Memory:        (*arena).starve,
	plan.LogStuck:      (*arena).blockLogs,
}

// transfer asks each target's node to lead. It need not succeed: under other
// faults there may be nobody to hand over.
func (a *arena) transfer(_ *plan.Fault, names []string) func() {
	for _, name := range names {
		n, _ := a.nodes[name].running()
		if n == nil {
			continue
		}
		leader, term := a.leader(), a.term()
		ctx, cancel := context.WithTimeout(a.ctx, a.allowing(time.Second))
		err := n.Transfer(ctx, name)
		cancel()
		switch {
		case err != nil:
			a.note("transfer to " + name + ": " + err.Error())
		case leader != name && a.leader() != name && a.term() <= term:
			a.fail("leadership was handed over from %s to %s in term %d, and no node knows a later one", leader, name, term)
		}
	}
	return nil
}

// term returns the highest term that any node knows.
func (a *arena) term() (term uint64) {
	for _, s := range a.nodes {
		if n, _ := s.running(); n != nil {
			term = max(term, n.Status().Term)
		}
	}
	return term
}

// kill crashes nodes. They start again from their disks.
func (a *arena) kill(_ *plan.Fault, names []string) func() {
	return each(names, func(name string) func() {
		a.bringDown(a.nodes[name])
		return func() { a.restart(a.nodes[name]) }
	})
}

// each injects a fault into each target, and returns a function that heals them all.
func each(names []string, take func(name string) (heal func())) func() {
	heals := make([]func(), len(names))
	for i, name := range names {
		heals[i] = take(name)
	}
	return func() {
		for _, heal := range heals {
			heal()
		}
	}
}

// bringDown crashes a node and keeps it down until restart is called. Calls can be nested.
func (a *arena) bringDown(s *server) {
	s.mu.Lock()
	s.strike()
	s.mu.Unlock()
	s.turn <- struct{}{}
	s.crash()
	<-s.turn
	if a.answers(s.name) {
		a.fail("node %s was killed and answers", s.name)
	}
}

// restart starts a node when the last fault that keeps it down is healed. The node must then
// respond, unless another fault has affected it meanwhile.
func (a *arena) restart(s *server) {
	s.mu.Lock()
	s.down--
	s.mu.Unlock()
	s.turn <- struct{}{}
	run, err := s.revive()
	<-s.turn
	undisturbed := s.undisturbed(run)
	switch {
	case err != nil:
		a.breach(s.name, "failed to restart: %v", err)
	case run > 0 && !a.answers(s.name) && undisturbed():
		a.breach(s.name, "does not respond after a restart")
	}
}

// answers reports whether a node responds to a request from a host without faults.
func (a *arena) answers(name string) bool { return a.answersWithin(name, time.Second) }

func (a *arena) answersWithin(name string, patience time.Duration) bool {
	ctx, cancel := context.WithTimeout(a.ctx, patience)
	defer cancel()
	c, err := a.net.Host("probe").Dial(ctx, a.nodes[name].addr())
	if err != nil {
		return false
	}
	defer c.Close()
	deadline, _ := ctx.Deadline()
	_ = c.SetDeadline(deadline)
	if _, err := c.Write([]byte("GET /healthz HTTP/1.0\r\n\r\n")); err != nil {
		return false
	}
	n, _ := c.Read(make([]byte, 1))
	return n > 0
}

// pause pauses nodes.
func (a *arena) pause(_ *plan.Fault, names []string) func() {
	return each(names, func(name string) func() { return a.standStill(a.nodes[name]) })
}

// standStill pauses a server's process, and returns a function that resumes it.
func (a *arena) standStill(s *server) (goOn func()) {
	s.hinder()
	s.mu.Lock()
	n, host, still, run := s.node, s.host, s.still, s.runs
	s.mu.Unlock()
	if n == nil {
		return func() { a.restart(s) } // another fault keeps it down
	}
	still.hold()
	host.Freeze()
	if a.answersWithin(s.name, 4*leeway) {
		a.fail("node %s was made to stand still and answers", s.name)
	}
	return func() {
		still.release()
		host.Thaw()
		a.restart(s)
		if undisturbed := s.undisturbed(run); undisturbed() && !a.answers(s.name) && undisturbed() {
			a.fail("node %s goes on and does not answer", s.name)
		}
	}
}

// suspend pauses whole hosts, including their network stacks. The fault says whether their
// clocks count the suspended time.
func (a *arena) suspend(f *plan.Fault, hosts []string) func() {
	return each(hosts, func(host string) func() { return a.suspendHost(host, f.Counted) })
}

func (a *arena) suspendHost(host string, counted bool) (goOn func()) {
	process := a.standStillOn(host)
	a.mu.Lock()
	clock := a.clocks[host]
	a.mu.Unlock()
	if !counted {
		clock.Hold()
		a.probeClock(host, clock)
	}
	network := a.isolate(host)
	return func() {
		network()
		if !counted {
			clock.Release()
			a.probeClock(host, clock)
		}
		process()
	}
}

// standStillOn pauses a host's process and keeps a new one from starting, until goOn is called.
func (a *arena) standStillOn(host string) (goOn func()) {
	if s := a.nodes[host]; s != nil {
		return a.standStill(s)
	}
	a.keepDown(host)
	resume := a.pauseHolders(nil, []string{host})
	return func() {
		resume()
		a.letUp(host)
	}
}

// isolate cuts all links of a host, and returns a function that heals them.
func (a *arena) isolate(host string) func() {
	return a.cut(host, append(a.plan.Hosts(), "reader", "probe"))
}

// cut cuts the links between a host and others, and returns a function that heals them.
func (a *arena) cut(host string, others []string) func() {
	var links []string
	for _, other := range others {
		if other != host {
			links = append(links, plan.Link(host, other), plan.Link(other, host))
		}
	}
	return each(links, func(link string) func() {
		from, to, _ := plan.Ends(link)
		heal, err := a.net.Strike(a.ctx, &plan.Fault{Kind: plan.Partition}, from, to)
		if err != nil {
			a.fail("%s: %w", link, err)
		}
		return func() {
			if err := heal(a.ctx); err != nil {
				a.fail("%s: %w", link, err)
			}
		}
	})
}

// A trap kills or pauses any incarnation of a replica when it reaches a point in its work.
type trap struct {
	replica string
	point   workload.Point
	kills   bool          // kill the process instead of pausing it
	sprung  chan *process // receives the trapped process
}

// Await implements nemesis.Arena.
func (a *arena) Await(ctx context.Context, f *plan.Fault, name string) nemesis.Take {
	t := &trap{name, workload.Point(f.Point), f.Kind == plan.KillSuccessor, make(chan *process, 1)}
	p := a.catch(ctx, t)
	if p == nil {
		return nil
	}
	host := []string{a.plan.HostOf(name)}
	return func(context.Context) (nemesis.Heal, error) {
		switch {
		case t.kills:
			return healing(a.killReplicas(f, host)), nil
		case a.serverOf(name) != nil:
			goOn := a.pause(f, host)
			return healing(func() {
				goOn()
				p.resume()
			}), nil
		}
		return healing(p.resume), nil
	}
}

// catch returns the process that triggers a trap, or nil if ctx is cancelled first.
func (a *arena) catch(ctx context.Context, t *trap) *process {
	a.mu.Lock()
	a.traps = append(a.traps, t)
	a.mu.Unlock()
	select {
	case p := <-t.sprung:
		return p
	case <-ctx.Done():
	}
	if a.disarm(t) {
		return nil
	}
	return <-t.sprung // at the last moment
}

// disarm takes a trap away, and reports whether it was still waiting.
func (a *arena) disarm(t *trap) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	i := slices.Index(a.traps, t)
	if i >= 0 {
		a.traps = slices.Delete(a.traps, i, i+1)
	}
	return i >= 0
}

// spring triggers the trap for a process at a point, if there is one.
func (a *arena) spring(p *process, at workload.Point) {
	t := a.trapFor(p.name, at)
	switch {
	case t == nil || !a.disarm(t):
		return
	case t.kills:
		p.kill()
	default:
		p.pause()
	}
	t.sprung <- p
}

func (a *arena) trapFor(replica string, at workload.Point) *trap {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, t := range a.traps {
		if t.replica == replica && t.point == at {
			return t
		}
	}
	return nil
}

// blockLogs blocks the log output of nodes.
func (a *arena) blockLogs(_ *plan.Fault, names []string) func() {
	return each(names, func(name string) func() {
		a.valve(name).Shut()
		return a.valve(name).Open
	})
}
