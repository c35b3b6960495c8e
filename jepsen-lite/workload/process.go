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

// A Journal records a process's events. Its methods are safe for concurrent use, and no fault
// blocks them.
type Journal interface {
	// Now returns the time since the start of the run, on the clock that all processes share.
	Now() time.Duration
	// Record writes an event. An event without a time gets the current time.
	Record(e history.Event)
	// NextID returns an operation ID that is unique within the run.
	NextID() uint64
}

// A Clock is the clock of one process. It can run faster or slower than real time.
type Clock interface {
	tenure.Clock
	// After returns the real time until the clock reads t at its current rate. ever is false if it
	// never will.
	After(t time.Duration) (wait time.Duration, ever bool)
}

// A Point is a step of a workload at which a fault can pause or kill the process.
type Point string

// These points correspond to the constants of package plan.
const (
	BeforeWrite Point = plan.BeforeWrite
	AfterWrite  Point = plan.AfterWrite
	BeforeAck   Point = plan.BeforeAck
	Acquired    Point = plan.Acquired
	Sealed      Point = plan.Sealed
	Copied      Point = plan.Copied
)

var errDead = errors.New("the process is dead")

// A Config configures one incarnation of a replica. All fields except Calm, Pass, Logger and
// Network are required.
type Config struct {
	Name    string     // of the replica
	Plan    *plan.Plan // keys, TTL, margin, seed and workloads
	Store   fleet.Cluster
	Clock   Clock
	Journal Journal
	Copies  func(Command) Answer // executes a command on the durable copies, which outlive the process
	Calm    time.Duration        // the journal's time after which no fault is injected

	// Pass is called at every step. It blocks while the process is paused, and returns false once it
	// has been killed. at is empty unless the step is a [Point]. Pass can be nil if signals pause
	// and kill the process.
	Pass func(at Point) bool

	Logger hclog.Logger

	// Network carries HTTP between replicas. With nil, they forward no requests.
	Network node.Network

	// Deprecated: Folder is ignored. No workload writes files.
	Folder string
}

// A Process is one running incarnation of a replica.
type Process struct {
	cfg    Config
	store  *recorder // records all requests and responses
	holder *holder.Holder

	ctx    context.Context // cancelled to stop the workloads
	cancel context.CancelFunc
	work   sync.WaitGroup
}

// Start starts a process that runs the plan's workloads until ctx is cancelled or Close is
// called. The caller must call Close in either case.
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

// workloads has the function that starts each workload.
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

// Close stops the process. Unless it has been killed, it tries for up to two TTLs to release its
// leases.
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

// pass blocks while the process is paused, and returns false once it has been killed.
func (p *Process) pass() bool { return p.cfg.Pass("") }

// sleep waits for d, and returns false if the process has been killed or closed.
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

// rng returns a source of randomness for one goroutine, derived from the plan's seed, the
// incarnation and the purpose.
func (p *Process) rng(purpose string) *rand.Rand {
	h := fnv.New64a()
	_, _ = h.Write([]byte(p.holder.Owner() + purpose)) // never fails
	return rand.New(rand.NewPCG(p.cfg.Plan.Seed, h.Sum64()))
}

// An operation is a recorded operation on a durable copy.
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

// unknown completes an operation that may or may not have taken effect.
func (o operation) unknown(why error) {
	o.end(history.Event{Kind: history.Info, Err: why.Error()})
}
