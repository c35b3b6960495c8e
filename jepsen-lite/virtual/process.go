package virtual

import (
	"context"
	"fmt"
	"sync"
	"time"

	"example.com/tenure/client"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/jepsen-lite/internal/web"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/workload"
)

// A process is one incarnation of a replica. It uses either a client, with its own host and
// clock, or an embedded node. It can be killed, and paused as by SIGSTOP.
type process struct {
	arena  *arena
	name   string
	host   *Host
	port   *Host          // serves HTTP
	still  *standstill    // of the node that it embeds, if it does
	client *client.Client // nil if it embeds a node
	work   *workload.Process

	mu      sync.Mutex
	changed *sync.Cond
	paused  int // faults that pause it
	dead    bool
}

func (a *arena) startProcess(name string) (*process, error) {
	p := &process{arena: a, name: name, port: a.net.Host(web.Host(a.plan.HostOf(name)))}
	p.changed = sync.NewCond(&p.mu)
	store, clock, err := p.connect()
	if err != nil {
		return nil, fmt.Errorf("start replica %s: %w", name, err)
	}
	p.work, err = workload.Start(a.ctx, workload.Config{
		Name: name, Plan: a.plan, Store: store, Clock: clock, Journal: a, Copies: a.copies.Do,
		Calm: a.calm, Pass: p.pass, Logger: a.logger(name), Network: replicaNetwork{p.host, p.port},
	})
	if err != nil {
		p.disconnect()
		return nil, err
	}
	return p, nil
}

// connect returns the cluster as the process reaches it, and its clock.
func (p *process) connect() (fleet.Cluster, workload.Clock, error) {
	a := p.arena
	if s := a.serverOf(p.name); s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.node == nil {
			return nil, nil, fmt.Errorf("the node %s, which it embeds, is down", s.name)
		}
		p.host, p.still = s.host, s.still
		return s.node, pausable{s.clock.Clock, p}, nil
	}
	p.host = a.net.Host(p.name)
	clock := pausable{a.newClock(p.name), p}
	client, err := client.Dial(client.Config{Addrs: a.addrs, Network: p.host, Clock: clock})
	if err != nil {
		return nil, nil, err
	}
	p.client = client
	return client, clock, nil
}

func (p *process) disconnect() {
	if p.client != nil {
		_ = p.client.Close() // it has nothing to say
	}
}

// pass blocks while the process is paused, and reports whether it lives.
func (p *process) pass(at workload.Point) bool {
	if at != "" {
		p.arena.spring(p, at)
	}
	for {
		p.mu.Lock()
		for p.paused > 0 && !p.dead {
			p.changed.Wait()
		}
		dead := p.dead
		p.mu.Unlock()
		switch {
		case dead || !p.still.pass():
			return false
		case p.free():
			return true
		}
	}
}

// pause stops the process until resume is called. Calls can be nested.
func (p *process) pause() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.paused++
}

func (p *process) resume() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.paused--
	p.changed.Broadcast()
}

// die kills the process without a shutdown, and waits for its goroutines.
func (p *process) die() {
	p.kill()
	p.host.Die()
	p.close()
}

// kill keeps the process from having any further effect.
func (p *process) kill() {
	p.port.Die()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dead = true
	p.changed.Broadcast()
}

// close stops the process. Unless it was killed, it releases its leases.
func (p *process) close() {
	p.work.Close()
	p.disconnect()
}

// A pausable is a process's clock. It advances during a pause, but its timers wait.
type pausable struct {
	*Clock
	process *process
}

// AfterFunc implements tenure.Clock.
func (c pausable) AfterFunc(d time.Duration, f func()) tenure.Timer {
	return c.Clock.AfterFunc(d, func() {
		c.process.pass("")
		f()
	})
}

// killHolders kills replicas. The next incarnation of each is a different owner.
func (a *arena) killHolders(f *plan.Fault, names []string) func() {
	for _, name := range names {
		a.keepDown(name)
		p := a.process(name)
		if p == nil {
			continue // another fault killed it
		}
		a.mu.Lock()
		a.processes[name] = nil
		a.mu.Unlock()
		p.die()
		ctx, cancel := context.WithTimeout(a.ctx, time.Second)
		if c, err := p.host.Dial(ctx, a.addrs[0]); err == nil {
			_ = c.Close() // of a probe
			a.fail("replica %s was killed and dials", name)
		}
		cancel()
		if f.Kind == plan.LastWill {
			a.executeWill(p)
		}
	}
	return func() {
		for _, name := range names {
			a.letUp(name)
		}
	}
}

// executeWill releases a dead replica's leases, as its parent process would. Other faults can
// make that fail.
func (a *arena) executeWill(p *process) {
	cluster, err := client.Dial(client.Config{Addrs: a.addrs, Network: a.net.Host("parent")})
	if err != nil {
		a.fail("%w", err)
		return
	}
	defer cluster.Close()
	ctx, cancel := context.WithTimeout(a.ctx, time.Duration(a.plan.TTL))
	defer cancel()
	if err := (workload.Will{Releaser: cluster, Journal: a, Replica: p.name}).Execute(ctx, p.work.Owner()); err != nil {
		a.note("the last will of " + p.name + ": " + err.Error())
	}
}

// keepDown keeps a dead replica from starting until letUp is called. Calls can be nested, and
// the last letUp starts the replica.
func (a *arena) keepDown(name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.down[name]++
}

func (a *arena) letUp(name string) {
	a.mu.Lock()
	a.down[name]--
	start := a.down[name] == 0 && a.processes[name] == nil && a.ctx.Err() == nil
	a.mu.Unlock()
	if !start {
		return
	}
	a.begin(name)
	if p := a.process(name); p != nil && !p.passes() && p.free() {
		a.fail("replica %s was started and does not live", name)
	}
}

// pauseHolders pauses replicas.
func (a *arena) pauseHolders(_ *plan.Fault, names []string) func() {
	var paused []*process
	for _, name := range names {
		if p := a.process(name); p != nil {
			p.pause()
			paused = append(paused, p)
			if p.passes() {
				a.fail("replica %s was paused and goes on", name)
			}
		}
	}
	return func() {
		for _, p := range paused {
			p.resume()
			if !p.passes() && p.free() {
				a.fail("replica %s was resumed and stands still", p.name)
			}
		}
	}
}

// passes reports whether the process lives and makes a step soon.
func (p *process) passes() bool {
	passed := make(chan bool, 1)
	go func() { passed <- p.pass("") }()
	select {
	case lives := <-passed:
		return lives
	case <-time.After(leeway):
		return false
	}
}

// free reports whether the process is alive and not paused.
func (p *process) free() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.dead && p.paused == 0
}
