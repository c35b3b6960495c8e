package process

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/client"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/relay"
	"example.com/tenure/jepsen-lite/workload"
)

// idBits is the number of low bits of an operation ID, which each process counts itself.
const idBits = 32

// A Run configures one execution of a plan.
type Run struct {
	Plan    *plan.Plan
	History *history.Writer
	Terms   *history.Terms // written as the history's first line
	DataDir string         // gets a data directory for each node
	LogDir  string         // must exist; gets a log file for each node and replica
}

// An arena is a run in progress. It implements nemesis.Hosts, and is the journal for events that
// happen outside the child processes.
type arena struct {
	Run
	program   string
	start     time.Duration // on the common clock
	net       *relay.Net
	processes *nemesis.Processes
	copies    *workload.Registers

	ctx  context.Context // cancelled early if the run fails
	fail func(error)     // stops the run at the first non-nil error

	mu      sync.Mutex
	members map[string]*member // each host's newest process
	runs    map[string]int     // how many processes each host has started
	rates   map[string]float64 // the clock rates that faults have set
	moved   map[string]bool    // nodes that are at another address than the one listed
	losing  sync.Mutex         // held while disks are lost and replaced
	started uint64             // how many processes all hosts have started
	ids     uint64
	traps   []*trap
	stored  map[entryID]time.Duration // when a node first began to store each entry
	calm    time.Duration             // the time after which no fault is injected

	stopReading func() // set by observe
}

// Do executes a plan, and returns when all of its processes have exited. It returns an error if
// the plan could not be executed or ctx was cancelled. Violations are not errors: the checkers
// find them in the history.
func Do(ctx context.Context, r Run) error {
	start, err := now()
	if err != nil {
		return err
	}
	program, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	a := &arena{
		Run: r, program: program, start: start, net: relay.New(), copies: workload.NewRegisters(),
		members: make(map[string]*member), runs: make(map[string]int), rates: make(map[string]float64), moved: make(map[string]bool), stored: make(map[entryID]time.Duration),
	}
	a.processes = &nemesis.Processes{Hosts: a}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	a.ctx, a.fail = ctx, func(err error) {
		if err != nil {
			fail(fmt.Errorf("%v into the run: %w", a.Now().Round(time.Millisecond), err))
		}
	}
	err = a.run()
	if errors.Is(err, errBreach) {
		err = nil // it is in the history
	}
	return errors.Join(err, a.kill())
}

// errBreach stops a run in which a node has misbehaved. The history records that for the
// checkers.
var errBreach = errors.New("a node did what no node may")

// lost stops the run because a process has exited unexpectedly.
func (a *arena) lost(m *member, how string) {
	if !m.node {
		a.fail(fmt.Errorf("%s %s", m.name, how))
		return
	}
	a.Record(history.Event{Kind: history.Breach, Node: m.name, Msg: how})
	a.fail(errBreach)
}

// run executes the plan. If it fails, processes may still be running.
func (a *arena) run() error {
	a.write(history.Event{Kind: history.Run, Terms: a.Terms})
	if err := a.bootstrap(); err != nil {
		return err
	}
	observers, err := a.observe()
	if err != nil {
		return err
	}
	a.Record(history.Event{Kind: history.Phase, F: history.PhaseSafety})
	a.mu.Lock()
	a.calm = a.Now() + time.Duration(a.Plan.Safety)
	a.mu.Unlock()
	a.fail(a.startAll(plan.ReplicaName, a.Plan.Replicas))
	n := nemesis.Nemesis{Plan: a.Plan, Arena: a, Links: a.net}
	a.fail(n.Strike(a.ctx))
	a.Record(history.Event{Kind: history.Phase, F: history.PhaseLiveness})
	a.sleep(time.Duration(a.Plan.Liveness))
	a.end(observers)
	return context.Cause(a.ctx)
}

// bootstrap starts all nodes and waits until they can serve.
func (a *arena) bootstrap() error {
	if err := a.startAll(plan.NodeName, a.Plan.Nodes); err != nil {
		return err
	}
	n := nemesis.Nemesis{Plan: a.Plan.Bootstrapping(), Arena: a, Links: a.net}
	if err := n.Strike(a.ctx); err != nil {
		return fmt.Errorf("while the cluster is bootstrapped: %w", err)
	}
	var nodes []string
	for i := range a.Plan.Nodes {
		nodes = append(nodes, plan.NodeName(i))
	}
	if err := a.awaitReady(a.ctx, nodes); err != nil {
		return fmt.Errorf("bootstrap the cluster: %w", err)
	}
	clusters := make(map[string]string)
	for _, name := range nodes {
		m := a.member(name)
		m.note(func() { clusters[m.status.Cluster] += " " + name })
	}
	if len(clusters) > 1 {
		a.Record(history.Event{Kind: history.Breach, Node: nodes[0], Msg: fmt.Sprintf("and the other nodes of its list are in %d clusters: %v", len(clusters), clusters)})
		return errBreach
	}
	return nil
}

// startAll starts n hosts concurrently.
func (a *arena) startAll(name func(int) string, n int) error {
	var wg sync.WaitGroup
	errs := make([]error, n)
	for i := range n {
		wg.Go(func() { errs[i] = a.Start(a.ctx, name(i)) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (a *arena) dataDir(name string) string { return filepath.Join(a.DataDir, name) }

// kill kills all remaining processes.
func (a *arena) kill() error {
	a.mu.Lock()
	members := slices.Collect(maps.Values(a.members))
	a.mu.Unlock()
	var err error
	for _, m := range members {
		err = errors.Join(err, m.kill())
	}
	return errors.Join(err, a.net.Close())
}

// sleep waits for d, and returns false if the run stops first.
func (a *arena) sleep(d time.Duration) bool { return nemesis.Sleep(a.ctx, d) }

// Now returns the time since the start of the run.
func (a *arena) Now() time.Duration {
	t, err := now()
	if err != nil {
		panic(err) // it worked when the run began
	}
	return t - a.start
}

// NextID implements nemesis.Journal.
func (a *arena) NextID() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ids++
	return a.ids
}

// Record implements nemesis.Journal.
func (a *arena) Record(e history.Event) {
	if e.T == 0 {
		e.T = a.Now()
	}
	a.write(e)
}

// write records an event of any process. Events can arrive out of order, so readers sort the
// history.
func (a *arena) write(e history.Event) {
	a.fail(a.History.Write(e))
}

const (
	// agreeing is how long the nodes get, after the last request, to apply the same entries and
	// report their state.
	agreeing = time.Second
	// closing limits a process's graceful shutdown, in addition to the time that its work needs.
	closing = 20 * time.Second
)

// end shuts all processes down, and records the results that are known only then.
func (a *arena) end(observers *sync.WaitGroup) {
	if a.ctx.Err() != nil {
		observers.Wait()
		return
	}
	after := &remains{}
	a.closeAll(plan.ReplicaName, a.Plan.Replicas, closing+2*time.Duration(a.Plan.TTL), after)
	a.stopReading()
	observers.Wait()
	a.sleep(agreeing)
	commit := a.committed()
	a.closeAll(plan.NodeName, a.Plan.Nodes, closing, after)
	if a.Plan.Logged() {
		a.fail(a.writeLog(commit))
	}
	after.record(a)
	if a.ctx.Err() == nil {
		a.Record(history.Event{Kind: history.End})
	}
}

// committed returns the highest index that any node knows to be committed.
func (a *arena) committed() uint64 {
	var commit uint64
	for i := range a.Plan.Nodes {
		m := a.member(plan.NodeName(i))
		m.note(func() { commit = max(commit, m.status.Commit) })
	}
	return commit
}

// closeAll shuts the processes of n hosts down concurrently.
func (a *arena) closeAll(name func(int) string, n int, within time.Duration, after *remains) {
	var wg sync.WaitGroup
	for i := range n {
		m := a.member(name(i))
		wg.Go(func() {
			l := m.close(within)
			after.add(m, l)
		})
	}
	wg.Wait()
}

// remains adds up the goroutines and descriptors that the processes have leaked.
type remains struct {
	mu                                        sync.Mutex
	processes, ports, goroutines, descriptors int
	tell                                      []string
}

func (r *remains) add(m *member, l *left) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if m.accepts() {
		r.ports++
		r.tell = append(r.tell, m.name+" still listens")
	}
	if l == nil {
		r.processes++
		r.tell = append(r.tell, fmt.Sprintf("%s did not shut down cleanly: %s", m.name, m.failed))
		return
	}
	r.goroutines += l.Goroutines
	r.descriptors += l.Descriptors
	if l.Goroutines+l.Descriptors > 0 {
		r.tell = append(r.tell, fmt.Sprintf("%s leaked: %q, %s", m.name, l.Open, l.Stacks))
	}
}

func (r *remains) record(a *arena) {
	text := strings.Join(r.tell, "; ")
	for _, of := range []struct {
		name string
		n    int
	}{{"processes", r.processes}, {"ports", r.ports}, {"goroutines", r.goroutines}, {"descriptors", r.descriptors}} {
		e := history.Event{Kind: history.Leak, F: of.name, N: of.n}
		if of.n > 0 {
			e.Msg = text
		}
		a.Record(e)
	}
}

// reader is the host from which the arena reads keys. No fault affects it.
const reader = "reader"

// observe starts the observers in the arena's own process. They run until the run stops.
func (a *arena) observe() (*sync.WaitGroup, error) {
	dials, err := a.dials(reader)
	if err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(a.ctx)
	a.stopReading = stop
	wg := &sync.WaitGroup{}
	wg.Go(func() { watchTurns(ctx, a, "arena") }) // all links go through this process
	for i := range a.Plan.Nodes {
		c, err := client.Dial(client.Config{Addrs: []string{nodeAddr(plan.NodeName(i))}, Network: newNetwork(dials, nil)})
		if err != nil {
			return nil, err
		}
		wg.Go(func() {
			randomly(a.Plan, a).Read(ctx, reader+"-"+plan.NodeName(i), c)
			_ = c.Close() // the client has only read
		})
	}
	return wg, nil
}

// randomly returns an observer with its own source of randomness.
func randomly(p *plan.Plan, j workload.Journal) *workload.Observer {
	return &workload.Observer{Plan: p, Journal: j, Rand: rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))}
}

// A journal sends a child's events to the arena. It implements workload.Journal.
type journal struct {
	*speaker
	start time.Duration // of the run, on the common clock
	ids   atomic.Uint64
}

// Now implements workload.Journal.
func (j *journal) Now() time.Duration {
	t, err := now()
	if err != nil {
		panic(err) // it worked when the run began
	}
	return t - j.start
}

// Record implements workload.Journal. The event is dropped if the arena has exited.
func (j *journal) Record(e history.Event) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if e.T == 0 {
		e.T = j.Now()
	}
	_ = j.sayLocked(word{Event: &e}) // the process ends with the arena
}

// NextID implements workload.Journal.
func (j *journal) NextID() uint64 { return j.ids.Add(1) }
