package workload

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/node"
)

// A Journal is where a process writes down what it does. All methods can be
// called concurrently, and block for no fault.
type Journal interface {
	// Now returns how long the run goes on, on the clock that is common to all
	// of its processes.
	Now() time.Duration
	// Record writes an event. One without an instant has the present one.
	Record(e history.Event)
	// NextID returns an id of an operation that no process of the run has had.
	NextID() uint64
}

// A Clock is the clock of one process, which may run at another rate than true
// time.
type Clock interface {
	tenure.Clock
	// After returns how long it takes in true time until the clock reads t, if
	// it keeps its rate, and whether it ever does.
	After(t time.Duration) (wait time.Duration, ever bool)
}

// A Point is a step of a process's work at which it may be made to stand still
// or to die: see the plan's constants, of which these are.
type Point string

// The points.
const (
	BeforeWrite Point = plan.BeforeWrite
	AfterWrite  Point = plan.AfterWrite
	BeforeAck   Point = plan.BeforeAck
	Acquired    Point = plan.Acquired
	Sealed      Point = plan.Sealed
	Copied      Point = plan.Copied
)

var errDead = errors.New("the process is dead")

// A Config says what an incarnation of a replica works with. Everything but
// Calm, Pass, Logger and Network is required.
type Config struct {
	Name    string     // of the replica
	Plan    *plan.Plan // keys, TTL, margin, seed and workloads
	Store   fleet.Cluster
	Clock   Clock
	Journal Journal
	Copies  func(Command) Answer // carries a step on the durable copies out, which outlive every process
	Calm    time.Duration        // from when on, by the journal, nothing strikes any more

	// Pass is called at every step. It blocks while the process is made to
	// stand still, and reports whether it lives. At is "" but where the work
	// has come to a point. Nil always passes: a process that its system stops and kills
	// need not do anything about it.
	Pass func(at Point) bool

	Logger hclog.Logger

	// Network carries HTTP between replicas. With nil, they forward no requests.
	Network node.Network

	// Deprecated: Folder is ignored. No workload writes files.
	Folder string
}

// A Process is one incarnation of a replica at its work.
type Process struct {
	cfg    Config
	store  *recorder // writes down what goes through it
	holder *holder.Holder

	ctx    context.Context // of its work
	cancel context.CancelFunc
	work   sync.WaitGroup
}

// Start starts a process and the plan's workloads in it. They end with ctx, or
// at Close, which has to be called in any case.
func Start(ctx context.Context, cfg Config) (*Process, error) {
	if cfg.Pass == nil {
		cfg.Pass = func(Point) bool { return true }
	}
	if cfg.Plan.Terms().Eviction > 0 {
		cfg.Calm = 0 // the workload's own drains and failures would hide a missing eviction
	}
	p := &Process{cfg: cfg}
	p.store = &recorder{process: p}
	var err error
	p.holder, err = holder.New(holder.Config{
		Store: p.store, Replica: cfg.Name, TTL: p.ttl(), Margin: time.Duration(cfg.Plan.Margin),
		Clock: cfg.Clock, Logger: cfg.Logger,
	})
	if err != nil {
		return nil, fmt.Errorf("start replica %s: %w", cfg.Name, err)
	}
	p.ctx, p.cancel = context.WithCancel(ctx)
	for _, name := range cfg.Plan.Workload {
		workloads[name](p)
	}
	return p, nil
}

// workloads start what each workload of a plan does in a process.
var workloads = map[string]func(*Process){
	plan.Contended: func(p *Process) { p.contend(plan.Contended) },
	plan.Ledger:    func(p *Process) { p.contend(plan.Ledger) },
	plan.Batches:   (*Process).batch,
	plan.TTLs:      (*Process).changeTTLs,
	plan.Tenants:   (*Process).serveTenants,
	plan.OnDemand:  (*Process).serveOnDemand,
	plan.Alarms:    (*Process).serveOnDemand,
	plan.OneOff:    (*Process).lock,
}

// Owner is the name under which the process holds its keys.
func (p *Process) Owner() string { return p.holder.Owner() }

// Close ends the process. One that lives releases all that it holds, for at
// most two TTLs.
func (p *Process) Close() {
	p.cancel()
	p.work.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), 2*p.ttl())
	defer cancel()
	if err := p.holder.Close(ctx); err != nil {
		p.note("", err)
	}
}

func (p *Process) ttl() time.Duration { return time.Duration(p.cfg.Plan.TTL) }

// pass blocks while the process stands still, and reports whether it lives.
func (p *Process) pass() bool { return p.cfg.Pass("") }

// sleep lets time pass for the process, and reports whether it lives and still
// has work.
func (p *Process) sleep(d time.Duration) bool {
	nemesis.Sleep(p.ctx, d)
	return p.pass() && p.ctx.Err() == nil
}

// record writes an event of the process.
func (p *Process) record(e history.Event) {
	e.Client = p.cfg.Name
	p.cfg.Journal.Record(e)
}

func (p *Process) note(key string, err error) {
	p.record(history.Event{Kind: history.Note, Key: key, Msg: p.cfg.Name + ": " + err.Error()})
}

// rng returns the source of one goroutine's chance: the plan's seed, and
// another one for each incarnation and purpose.
func (p *Process) rng(purpose string) *rand.Rand {
	h := fnv.New64a()
	_, _ = h.Write([]byte(p.holder.Owner() + purpose)) // never fails
	return rand.New(rand.NewPCG(p.cfg.Plan.Seed, h.Sum64()))
}

// An operation is one on a durable copy, as it is written down.
type operation struct {
	process *Process
	id      uint64
}

func (p *Process) begin(e history.Event, l *holder.Lease) operation {
	op := operation{p, p.cfg.Journal.NextID()}
	e.Kind, e.ID, e.Key, e.Owner, e.Epoch = history.Invoke, op.id, l.Key(), l.Owner(), l.Epoch()
	p.record(e)
	return op
}

// end completes the operation, unless the process is dead.
func (o operation) end(e history.Event) {
	if o.process.pass() {
		e.ID = o.id
		o.process.record(e)
	}
}

// unknown completes an operation whose effect may be there or not.
func (o operation) unknown(why error) {
	o.end(history.Event{Kind: history.Info, Err: why.Error()})
}
