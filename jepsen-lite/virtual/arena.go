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
	// agreeing is how long nodes get to apply the same when nobody asks
	// anything any more.
	agreeing = time.Second
)

// A Run is what a run is made of.
type Run struct {
	Plan    *plan.Plan
	History *history.Writer
	Terms   *history.Terms // of the history's first line
	// Log returns where a node or a replica logs; nil is nowhere.
	Log func(name string) io.Writer

	// Deprecated: Folder is ignored. The arena writes no files.
	Folder string
	// Deprecated: Set History.Tell, which Progress replaces if it is not nil.
	Progress func(Progress)
}

// Do runs a plan in a bubble of its own. The error says why the run could not
// be carried out; what it found is in the history.
func Do(t *testing.T, r Run) (err error) {
	if r.Progress != nil {
		r.History.Tell = r.Progress
	}
	defer func() {
		// The bubble panics if anything in it is left behind. The history
		// says so already, with what it is.
		if p := recover(); p != nil && !strings.Contains(fmt.Sprint(p), "blocked goroutines remain") {
			panic(p)
		}
	}()
	synctest.Test(t, func(t *testing.T) {
		err = newArena(r).run()
	})
	return err
}

// An arena is a run under way.
type arena struct {
	Run
	plan  *plan.Plan
	start time.Time
	net   *Net
	ctx   context.Context // of all that works: cancelled at the end
	stop  context.CancelFunc
	addrs []string

	copies *workload.Registers
	nodes  map[string]*server

	mu        sync.Mutex
	err       error // the first one
	breached  bool  // a node did what none may
	ids       uint64
	rng       *rand.Rand
	valves    map[string]*nemesis.Valve // of the nodes' logs
	rates     map[string]float64        // of clocks that a fault changed
	clocks    map[string]*Clock         // of the newest process on each host
	processes map[string]*process
	down      map[string]int // faults that keep a replica from being started
	calm      time.Duration  // from when on nothing strikes any more
	replicas  atomic.Bool    // are at work: one that embeds a node starts with it
	restored  atomic.Bool    // a restore has begun
	slowed    atomic.Bool    // the plan's conditions are in effect
	spares    []*server      // temporary members, past and present
	traps     []*trap        // that wait
	changing  chan struct{}  // held by who changes the cluster's members
	left      sync.WaitGroup // what is left of crashed nodes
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

// end closes everything and writes down what is known only then.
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

// Now returns how long the run goes on. With Record and NextID the arena is its own
// journal.
func (a *arena) Now() time.Duration { return time.Since(a.start) }

// sleep lets time pass, up to the end of the run.
func (a *arena) sleep(d time.Duration) bool { return nemesis.Sleep(a.ctx, d) }

// Record writes an event. One without an instant has the present one.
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

// fail says that the run can't be what it was to be.
func (a *arena) fail(format string, args ...any) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.err == nil && !a.breached {
		a.err = fmt.Errorf("%v into the run: "+format, append([]any{a.Now()}, args...)...)
	}
}

// breach says that a node did what none may. What comes of that is no error of
// the run's.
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

// nodeLogger returns the logger of a node, whose writer can be shut.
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
