package fleet

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

const (
	retryWait = 50 * time.Millisecond  // for what is waited for
	silence   = 300 * time.Millisecond // for which a replica that is paused must not answer
	underWay  = 50 * time.Millisecond  // until a request has been sent
	mostQueue = 64                     // requests wait for a replica that wakes up
)

// A target is the fleet as the nemesis sees it. What a replica does it tells by
// looking from outside: whether it listens, and whether one that is paused
// answers.
type target struct {
	arena    *Arena
	cfg      *Config
	rec      *recorder
	fleet    *supervisor
	workload workload

	processes *nemesis.Processes
	tap       func(from, to string, see func(conn string, data []byte)) (stop func()) // the relays' Intercept
	mu        sync.Mutex
	paused    map[string]bool
	silent    map[string]bool // it need not listen after its restart
}

func newTarget(a *Arena) *target {
	s := &target{
		arena: a, cfg: a.cfg, rec: a.rec, fleet: a.fleet, workload: a.workload,
		tap: a.fleet.relays.Intercept, paused: make(map[string]bool), silent: make(map[string]bool),
	}
	s.processes = &nemesis.Processes{Hosts: s}
	return s
}

// Start starts a replica again, and waits until it listens where it did before.
//
// If another fault than the kill was active during a wait that fails, the replica may have needed a server
// or a peer. The run then continues, and [supervisor.awaitReady] checks the replica when no fault is active.
func (s *target) Start(ctx context.Context, name string) error {
	r := s.fleet.named(name)
	if err := s.fleet.start(ctx, r); err != nil {
		return err
	}
	waiting, cancel := context.WithTimeout(ctx, s.cfg.Start)
	defer cancel()
	hindered := false
	for ctx.Err() == nil && !s.is(s.silent, name) && !listens(waiting, r) {
		hindered = hindered || s.fleet.faults.overlap()
		if nemesis.Sleep(waiting, retryWait) || ctx.Err() != nil {
			continue
		}
		if !hindered {
			return s.fleet.cannotStart(r, fmt.Sprintf("does not listen at %s within %v of its restart", r.Listen[0], s.cfg.Start))
		}
		s.set(s.silent, name, true)
	}
	return nil
}

// Kill kills a replica.
func (s *target) Kill(ctx context.Context, name string) error {
	r := s.fleet.named(name)
	s.set(s.silent, name, !s.fleet.allListen.Load() || !listens(ctx, r)) // it may have listened only as the leader
	s.set(s.paused, name, false)
	if s.arena.power != nil {
		return s.arena.cutPower(ctx, r)
	}
	return s.fleet.kill(ctx, r)
}

// Pause pauses a replica.
func (s *target) Pause(ctx context.Context, name string) error {
	if err := s.fleet.pause(ctx, s.fleet.named(name)); err != nil {
		return err
	}
	s.set(s.paused, name, true)
	return nil
}

// Resume resumes a replica. Requests wait for it when it wakes up: if it still
// takes itself for an owner, it is asked before it learns better.
func (s *target) Resume(ctx context.Context, name string) error {
	r := s.fleet.named(name)
	s.workload.queue(r)
	nemesis.Sleep(ctx, underWay)
	s.set(s.paused, name, false)
	return s.fleet.resume(ctx, r)
}

// State tells what a replica does, as far as that can be seen: one that should
// stand still runs if it answers, any other if it listens.
func (s *target) State(name string) (nemesis.State, error) {
	r := s.fleet.named(name)
	if s.is(s.paused, name) {
		if s.workload.responds(r) {
			return nemesis.Running, nil
		}
		return nemesis.Stopped, nil
	}
	m := s.fleet.member(r)
	mayBeSilent := !s.workload.traits().listens || s.is(s.silent, name) || m.revived.Load() != nil
	if mayBeSilent && m.stage.Load() != stopped || listens(context.Background(), r) {
		return nemesis.Running, nil
	}
	return nemesis.Gone, nil
}

// Take implements nemesis.Arena.
func (s *target) Take(ctx context.Context, f *plan.Fault, names []string) (nemesis.Heal, error) {
	return s.processes.Take(ctx, f, names)
}

// Await implements nemesis.Arena. Nobody knows the points of a fleet's work.
func (s *target) Await(context.Context, *plan.Fault, string) nemesis.Take { return nil }

// Resolve implements nemesis.Arena. If no answer has told the owner it is any
// replica.
func (s *target) Resolve(what string) string {
	if what != plan.Owner {
		return ""
	}
	owner := s.rec.owner()
	if !slices.ContainsFunc(s.fleet.replicas, func(r Replica) bool { return r.Name == owner }) {
		owner = s.fleet.replicas[rand.IntN(len(s.fleet.replicas))].Name
	}
	return owner
}

// NextID returns an id.
func (s *target) NextID() uint64 { return s.rec.id() }

func (s *target) set(of map[string]bool, name string, is bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	of[name] = is
}

func (s *target) is(of map[string]bool, name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return of[name]
}

// listens reports whether something listens where a replica has to.
func listens(ctx context.Context, r Replica) bool {
	var d net.Dialer
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	c, err := d.DialContext(ctx, "tcp", r.Listen[0])
	if err != nil {
		return false
	}
	_ = c.Close() // of a probe
	return true
}
