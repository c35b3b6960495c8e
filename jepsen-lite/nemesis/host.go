package nemesis

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/jepsen-lite/plan"
)

// Hosts are processes that are struck from outside. For one host at most one of
// the methods is called at a time, State excepted.
type Hosts interface {
	// Start runs a host's next process, and returns when it is as far as it
	// gets without the others. The one before was killed.
	Start(ctx context.Context, host string) error
	// Kill ends the host's process as kill -9 does, be it stopped or not, and
	// returns when it is gone.
	Kill(ctx context.Context, host string) error
	// Pause stops the process between two of its instructions; Resume lets it
	// go on.
	Pause(ctx context.Context, host string) error
	Resume(ctx context.Context, host string) error
	// State looks what the process does, by other means than those that
	// brought it there.
	State(host string) (State, error)
}

// A State is what a process does.
type State int

// The states of a process.
const (
	Gone State = iota
	Running
	Stopped // between two of its instructions
)

// String names the state.
func (s State) String() string { return [...]string{"gone", "running", "stopped"}[s] }

// Processes take the faults that kill or stop the processes of hosts, however
// these overlap. The zero value with Hosts is ready.
type Processes struct {
	Hosts Hosts

	mu    sync.Mutex
	hosts map[string]*host
}

// Take takes a fault of processes, as [Arena] has it.
func (p *Processes) Take(ctx context.Context, f *plan.Fault, hosts []string) (Heal, error) {
	strike := (*host).pause
	switch f.Kind {
	case plan.Pause, plan.PauseHolder:
	case plan.Kill, plan.KillHolder:
		strike = (*host).kill
	default:
		return nil, errors.New("real processes have no such fault")
	}
	return together(hosts, func(name string) (Heal, error) { return strike(p.host(name), ctx) })
}

// KillAfter kills hosts, each after something was done to it. No other fault stops,
// kills or starts it meanwhile.
func (p *Processes) KillAfter(ctx context.Context, hosts []string, do func(ctx context.Context, host string)) (Heal, error) {
	return together(hosts, func(name string) (Heal, error) {
		h := p.host(name)
		defer h.take()()
		do(ctx, name)
		return h.bringDown(ctx)
	})
}

// TakeStopped returns what takes a fault of a host whose process has stopped
// itself at the fault's point.
func (p *Processes) TakeStopped(f *plan.Fault, name string) Take {
	h := p.host(name)
	h.trapped.Add(1)
	strike := (*host).pause
	if f.Kind == plan.KillSuccessor {
		strike = (*host).kill
	}
	return func(ctx context.Context) (Heal, error) {
		heal, err := strike(h, ctx)
		return func(ctx context.Context) error {
			defer h.trapped.Add(-1)
			return heal(ctx)
		}, err
	}
}

// settling is how long a process may take to be in the state that a signal
// leads to.
const settling = 10 * time.Second

// A host is one of the hosts, and how many faults strike it.
type host struct {
	of      Hosts
	name    string
	trapped atomic.Int32 // faults that wait at a point, to which its process has come

	turn   chan struct{} // has room for whoever strikes or heals it
	down   int           // faults that keep it down
	paused int           // faults that pause the present process
	run    int           // its processes so far
}

// take waits until nobody else strikes or heals the host; it is given back by
// the returned function.
func (h *host) take() (give func()) {
	h.turn <- struct{}{}
	return func() { <-h.turn }
}

func (p *Processes) host(name string) *host {
	p.mu.Lock()
	defer p.mu.Unlock()
	h := p.hosts[name]
	if h == nil {
		h = &host{of: p.Hosts, name: name, turn: make(chan struct{}, 1)}
		if p.hosts == nil {
			p.hosts = make(map[string]*host)
		}
		p.hosts[name] = h
	}
	return h
}

// kill ends the process and keeps the host down, once more.
func (h *host) kill(ctx context.Context) (Heal, error) {
	defer h.take()()
	return h.bringDown(ctx)
}

// bringDown is kill for who has the host's turn.
func (h *host) bringDown(ctx context.Context) (Heal, error) {
	if h.down++; h.down > 1 {
		return h.restart, nil
	}
	if err := h.of.Kill(ctx, h.name); err != nil {
		return nil, err
	}
	h.run++
	h.paused = 0
	return h.restart, h.await(ctx, Gone)
}

// restart starts the host again when the last fault that keeps it down is
// over.
func (h *host) restart(ctx context.Context) error {
	defer h.take()()
	if h.down--; h.down > 0 || ctx.Err() != nil {
		return nil
	}
	if err := h.of.Start(ctx, h.name); err != nil {
		return err
	}
	return h.await(ctx, Running)
}

// pause stops the process, once more. A host that is down has none.
func (h *host) pause(ctx context.Context) (Heal, error) {
	defer h.take()()
	if h.down > 0 {
		return func(context.Context) error { return nil }, nil
	}
	run := h.run
	heal := func(ctx context.Context) error { return h.resume(ctx, run) }
	if h.paused++; h.paused > 1 {
		return heal, nil
	}
	if err := h.of.Pause(ctx, h.name); err != nil {
		return nil, err
	}
	return heal, h.await(ctx, Stopped)
}

// resume lets the process that was stopped go on, unless it was killed, when
// the last fault that stops it is over.
func (h *host) resume(ctx context.Context, run int) error {
	defer h.take()()
	if run != h.run {
		return nil
	}
	if h.paused--; h.paused > 0 {
		return nil
	}
	if err := h.of.Resume(ctx, h.name); err != nil {
		return err
	}
	return h.await(ctx, Running)
}

// await probes the host until it is in a state, which the system may take a
// moment to bring about. One that runs may stop itself at a point at once.
func (h *host) await(ctx context.Context, want State) error {
	for begun := time.Now(); ; {
		s, err := h.of.State(h.name)
		switch {
		case err != nil:
			return err
		case s == want || want == Running && s == Stopped && h.trapped.Load() > 0 || ctx.Err() != nil:
			return nil
		case time.Since(begun) > settling:
			return fmt.Errorf("it is %v, expected %v", s, want)
		}
		Sleep(ctx, time.Millisecond)
	}
}
