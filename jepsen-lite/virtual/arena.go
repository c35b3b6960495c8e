package virtual

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/workload"
)

const (
	// agreeing is how long nodes get to apply the same entries after the last request.
	agreeing = time.Second
)

// A Run holds the plan to execute and the destinations of its history and logs.
type Run struct {
	Plan    *plan.Plan
	History *history.Writer
	Terms   *history.Terms // written as the history's first line
	// Log returns the log output of a node or a replica. If it is nil, logs are discarded.
	Log func(name string) io.Writer

	// Deprecated: Folder is ignored. The arena writes no files.
	Folder string
	// Deprecated: Set History.Tell, which Progress replaces if it is not nil.
	Progress func(Progress)
}

// Do runs a plan in its own synctest bubble. It returns an error if the plan could not be
// executed. Violations are recorded in the history.
func Do(t *testing.T, r Run) (err error) {
	if r.Progress != nil {
		r.History.Tell = r.Progress
	}
	defer func() {
		// The bubble panics if a goroutine leaks. The history already describes the leak.
		if p := recover(); p != nil && !strings.Contains(fmt.Sprint(p), "blocked goroutines remain") {
			panic(p)
		}
	}()
	synctest.Test(t, func(t *testing.T) {
		err = newArena(r).run()
	})
	return err
}

// An arena is the state of a run in progress.
type arena struct {
	Run
	plan  *plan.Plan
	start time.Time
	net   *Net
	ctx   context.Context // cancelled at the end of the run
	stop  context.CancelFunc
	addrs []string

	copies *workload.Registers
	nodes  map[string]*server

	mu        sync.Mutex
	err       error // the first one
	breached  bool  // a node has violated a rule
	ids       uint64
	rng       *rand.Rand
	valves    map[string]*nemesis.Valve // of the nodes' logs
	rates     map[string]float64        // of clocks that a fault changed
	clocks    map[string]*Clock         // of the newest process on each host
	processes map[string]*process
	down      map[string]int // faults that keep a replica from being started
	calm      time.Duration  // when the last fault is over
	replicas  atomic.Bool    // the replicas have started, so a node starts with its embedding replica
	restored  atomic.Bool    // a restore has begun
	slowed    atomic.Bool    // the plan's conditions are in effect
	spares    []*server      // temporary members, past and present
	traps     []*trap        // not triggered yet
	changing  chan struct{}  // held during a membership change
	left      sync.WaitGroup // the cleanup of crashed nodes
}

func newArena(r Run) *arena {
	a := &arena{
		Run: r, plan: r.Plan, start: time.Now(), net: NewNet(r.Plan.Seed),
		copies: workload.NewRegisters(), nodes: make(map[string]*server),
		rng: rand.New(rand.NewPCG(r.Plan.Seed, 2)), valves: make(map[string]*nemesis.Valve), rates: make(map[string]float64), clocks: make(map[string]*Clock), down: make(map[string]int), processes: make(map[string]*process),
	}
	a.changing = make(chan struct{}, 1)
	a.ctx, a.stop = context.WithCancel(context.Background())
	return a
}

func (a *arena) run() error {
	a.Record(history.Event{Kind: history.Run, Terms: a.Terms})
	if err := a.bootstrap(); err != nil {
		a.stop()
		a.closeNodes()
		a.left.Wait()
		if errors.Is(err, errNotBootstrapped) {
			a.Record(history.Event{Kind: history.End})
			return a.failed()
		}
		return err
	}
	if a.plan.Conditions.Any() {
		a.imposeConditions()
	}
	a.Record(history.Event{Kind: history.Phase, F: history.PhaseSafety})
	var observers sync.WaitGroup
	a.observe(&observers)
	a.calm = a.Now() + time.Duration(a.plan.Safety)
	a.replicas.Store(true)
	for i := range a.plan.Replicas {
		a.begin(plan.ReplicaName(i))
	}
	n := nemesis.Nemesis{Plan: a.plan, Arena: a, Links: a.net}
	if err := n.Strike(a.ctx); err != nil {
		a.fail("%w", err)
	}
	a.Record(history.Event{Kind: history.Phase, F: history.PhaseLiveness})
	a.sleep(time.Duration(a.plan.Liveness))
	a.end(&observers)
	return a.failed()
}

// end closes everything, and records the final checksums, the log and any leaks.
func (a *arena) end(observers *sync.WaitGroup) {
	a.mu.Lock()
	processes := a.processes
	a.processes = make(map[string]*process)
	a.mu.Unlock()
	a.stop()
	var closing sync.WaitGroup
	for _, p := range processes {
		closing.Go(p.close)
	}
	closing.Wait()
	observers.Wait()
	time.Sleep(a.allowing(agreeing))
	a.sums()
	commits := a.commits()
	waiters := a.waiters()
	a.closeNodes()
	a.left.Wait()
	if a.plan.Logged() {
		a.writeLog(commits)
	}
	a.leaks(waiters)
	a.Record(history.Event{Kind: history.End})
}

// Now returns the time since the start of the run. With Record and NextID, it implements
// workload.Journal.
func (a *arena) Now() time.Duration { return time.Since(a.start) }

// sleep waits for d, and returns false if the run ends first.
func (a *arena) sleep(d time.Duration) bool { return nemesis.Sleep(a.ctx, d) }

// Record writes an event. An event without a time gets the current time.
func (a *arena) Record(e history.Event) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if e.T == 0 && e.Kind != history.Run {
		e.T = a.Now()
	}
	if err := a.History.Write(e); err != nil && a.err == nil {
		a.err = err
	}
}

func (a *arena) note(text string) { a.Record(history.Event{Kind: history.Note, Msg: text}) }

// fail records that the harness could not execute the plan.
func (a *arena) fail(format string, args ...any) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.err == nil && !a.breached {
		a.err = fmt.Errorf("%v into the run: "+format, append([]any{a.Now()}, args...)...)
	}
}

// breach records that a node violated a rule. Later harness failures may result from that, and
// are ignored.
func (a *arena) breach(node, format string, args ...any) {
	a.Record(history.Event{Kind: history.Breach, Node: node, Msg: fmt.Sprintf(format, args...)})
	a.mu.Lock()
	defer a.mu.Unlock()
	a.breached = true
}

func (a *arena) failed() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.err
}

// NextID implements nemesis.Arena and workload.Journal.
func (a *arena) NextID() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ids++
	return a.ids
}

func (a *arena) logger(name string) hclog.Logger {
	if a.Log == nil {
		return nil
	}
	return hclog.New(&hclog.LoggerOptions{Name: name, Level: hclog.Info, Output: a.Log(name)})
}

// begin starts a replica's next incarnation and its work.
func (a *arena) begin(name string) {
	p, err := a.startProcess(name)
	if err != nil {
		a.fail("%w", err)
		return
	}
	a.mu.Lock()
	a.processes[name] = p
	a.mu.Unlock()
}

func (a *arena) process(name string) *process {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.processes[name]
}

// nodeLogger returns a node's logger, whose output a fault can block.
func (a *arena) nodeLogger(name string) hclog.Logger {
	return hclog.New(&hclog.LoggerOptions{Name: name, Level: hclog.Info, Output: a.valve(name)})
}

func (a *arena) valve(name string) *nemesis.Valve {
	a.mu.Lock()
	defer a.mu.Unlock()
	v := a.valves[name]
	if v == nil {
		v = &nemesis.Valve{To: io.Discard}
		if a.Log != nil {
			v.To = a.Log(name)
		}
		a.valves[name] = v
	}
	return v
}
