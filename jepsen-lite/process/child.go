package process

import (
	"context"
	"fmt"
	"net"
	"os"
	"runtime"
	"slices"
	"sync"
	"time"

	"example.com/tenure/client"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"example.com/tenure"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/workload"
	"example.com/tenure/node"
)

// childEnv marks a process that the arena started.
const childEnv = "JEPSEN_LITE_CHILD"

// wordsFile is the descriptor for a child's messages, so that other code can still print to
// standard output.
const wordsFile = 3

// IsChild reports whether an arena started this process. If so, main must call [Child] and do
// nothing else.
func IsChild() bool { return os.Getenv(childEnv) != "" }

// A participant is the state of a child process, which receives orders from the arena and sends
// messages back.
type participant struct {
	setup   *setup
	journal *journal
	clock   workload.Clock
	logger  hclog.Logger
	log     *nemesis.Valve // can block the logger's output
	orders  chan order     // all orders except answers, stops and rates
	idle    int            // the number of goroutines before the work starts
	opened  []string       // the open descriptors at that time

	mu       sync.Mutex
	stops    []workload.Point                // where it stops itself
	asked    uint64                          // the number of commands sent
	answered map[uint64]chan workload.Answer // the commands that wait for a response
}

// Child runs the node or the replica that the arena configures, until the arena stops it. It
// returns the exit code.
func Child() int {
	p := &participant{orders: make(chan order, 16), answered: make(map[uint64]chan workload.Answer)}
	first, ready := make(chan *setup, 1), make(chan struct{})
	go p.obey(first, ready)
	p.setup = <-first
	p.journal = &journal{speaker: &speaker{out: os.NewFile(wordsFile, "words")}, start: p.setup.Start}
	p.journal.ids.Store(p.setup.IDs)
	p.log = &nemesis.Valve{To: os.Stderr}
	p.logger = hclog.New(&hclog.LoggerOptions{Name: p.setup.Name, Level: hclog.Info, Output: p.log})
	work, clock := p.replica, holderClock
	if p.setup.Dir != "" {
		work, clock = p.node, nodeClock
	}
	p.clock = clock(p.setup)
	close(ready)
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	go watchTurns(ctx, p.journal, p.setup.Name)
	if r, w, err := os.Pipe(); err == nil { // makes Go's poller open its descriptors now
		r.Close()
		w.Close()
	}
	p.idle, p.opened = runtime.NumGoroutine(), descriptors()
	if err := work(ctx); err != nil {
		p.say(word{Failed: err.Error()})
		return 1
	}
	p.say(word{Left: p.count()})
	return 0
}

// obey handles the arena's orders, and exits the process when the arena exits.
func (p *participant) obey(first chan<- *setup, ready <-chan struct{}) {
	err := listen(os.Stdin, func(o order) {
		switch {
		case o.Setup != nil:
			first <- o.Setup
			<-ready
		case o.Answer != nil:
			p.mu.Lock()
			asked := p.answered[o.Answer.ID]
			delete(p.answered, o.Answer.ID)
			p.mu.Unlock()
			asked <- o.Answer.Answer
		case o.Stops != nil:
			p.mu.Lock()
			p.stops = o.Stops.Points
			p.mu.Unlock()
		case o.Log == "shut":
			p.log.Shut()
		case o.Log == "open":
			p.log.Open()
		case o.Rate != nil:
			go p.setRate(o.Rate)
		default:
			p.orders <- o
		}
	})
	if err != nil {
		fmt.Fprintln(os.Stderr, "orders:", err)
	}
	os.Exit(1)
}

func (p *participant) say(w word) { _ = p.journal.say(w) } // the process ends with the arena

// do executes a command on the durable copies, which the arena keeps.
func (p *participant) do(c workload.Command) workload.Answer {
	answered := make(chan workload.Answer, 1)
	p.mu.Lock()
	p.asked++
	id := p.asked
	p.answered[id] = answered
	p.mu.Unlock()
	p.say(word{Command: &command{ID: id, Command: c}})
	return <-answered
}

// pass pauses the process if the arena has requested a stop at this point. Each request applies
// once.
func (p *participant) pass(at workload.Point) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.Index(p.stops, at)
	if i < 0 {
		return true
	}
	p.stops = slices.Delete(p.stops, i, i+1)
	p.say(word{StopsAt: at})
	if err := stopMyself(); err != nil {
		p.say(word{Failed: fmt.Sprintf("stop at %s: %v", at, err)})
	}
	p.say(word{GoesOn: true})
	return true
}

// lingering is how long goroutines may take to exit before they count as leaked.
const lingering = 5 * time.Second

// count returns the goroutines and descriptors that the process has leaked.
func (p *participant) count() *left {
	var l left
	for begun := time.Now(); time.Since(begun) < lingering; time.Sleep(10 * time.Millisecond) {
		open := descriptors()
		l.Goroutines, l.Descriptors = max(0, runtime.NumGoroutine()-p.idle), max(0, len(open)-len(p.opened))
		if l.Goroutines == 0 && l.Descriptors == 0 {
			return &l
		}
		l.Open = slices.DeleteFunc(open, func(of string) bool { return slices.Contains(p.opened, of) })
	}
	buf := make([]byte, 1<<16)
	l.Stacks = string(buf[:runtime.Stack(buf, true)])
	return &l
}

// node runs a node until the arena orders it to close.
func (p *participant) node(ctx context.Context) error {
	n, err := p.open(ctx)
	if err != nil {
		return err
	}
	p.say(word{Open: true})
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	looking := &sync.WaitGroup{}
	if !p.setup.Twin {
		looking = p.observe(ctx, n) // ends with ctx, or with the node
	}
	for {
		select {
		case <-n.Done():
			return fmt.Errorf("the node stopped unexpectedly: %w", n.Err())
		case o := <-p.orders:
			if o.Transfer {
				go p.transfer(ctx, n)
			}
			if !o.Close {
				continue
			}
		}
		p.tell(n) // the final status
		stop()
		looking.Wait() // before Close, so that watches deliver their last events
		return n.Close()
	}
}

func (p *participant) open(ctx context.Context) (*node.Node, error) {
	var peers []node.Peer
	for i := range p.setup.Plan.Nodes {
		name := plan.NodeName(i)
		peers = append(peers, node.Peer{ID: name, Addr: nodeAddr(name)})
	}
	addr, data := p.setup.Addr, folderDisk(p.setup.Dir)
	data.installs, data.writes = p.installed, p.watchDisk
	return node.Open(ctx, node.Config{
		ID: p.setup.Name, Listen: addr, Advertise: addr, Peers: peers,
		Clock:           p.clock,
		LargestTTL:      max(tenure.DefaultLargestTTL, 2*time.Duration(p.setup.Plan.TTL)),
		Storage:         data,
		Network:         newNetwork(p.setup.Dials, func(addr string) { p.say(word{Listens: addr}) }),
		ElectionTimeout: time.Duration(p.setup.Plan.Election), SnapshotThreshold: p.setup.Plan.Snapshot, Logger: p.logger,
	})
}

// transfer tries to make the node the leader. Other faults can prevent that.
func (p *participant) transfer(ctx context.Context, n *node.Node) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if err := n.Transfer(ctx, p.setup.Name); err != nil {
		p.note("transfer: " + err.Error())
	}
}

// replica runs the plan's workloads until the arena orders it to close.
func (p *participant) replica(ctx context.Context) error {
	var addrs []string
	for i := range p.setup.Plan.Nodes {
		addrs = append(addrs, nodeAddr(plan.NodeName(i)))
	}
	client, err := client.Dial(client.Config{Addrs: addrs, Network: newNetwork(p.setup.Dials, nil), Clock: p.clock})
	if err != nil {
		return err
	}
	peers, err := p.replicaNetwork()
	if err != nil {
		return err
	}
	defer peers.socket.Close()
	work, err := workload.Start(ctx, workload.Config{
		Name: p.setup.Name, Plan: p.setup.Plan, Store: client, Clock: p.clock, Journal: p.journal, Copies: p.do,
		Calm: p.setup.Calm, Pass: p.pass, Logger: p.logger, Network: peers,
	})
	if err != nil {
		return err
	}
	p.say(word{Open: true, Owner: work.Owner()})
	for o := range p.orders {
		if o.Close {
			break
		}
	}
	work.Close()
	return client.Close()
}

// observe starts recording a node's leadership, its watch events and its local lookups of
// owners.
func (p *participant) observe(ctx context.Context, n *node.Node) *sync.WaitGroup {
	wg := &sync.WaitGroup{}
	wg.Go(func() {
		if n.WaitReady(ctx) == nil {
			p.tell(n)
			p.say(word{Ready: true})
		}
	})
	wg.Go(func() { p.watchStatus(ctx, n) })
	wg.Go(func() {
		if !p.setup.Plan.Logged() {
			return
		}
		if err := workload.Watch(ctx, p.journal, p.setup.Name, p.setup.Run, n); err != nil {
			p.note("watch: " + err.Error())
		}
	})
	wg.Go(func() {
		between := time.Duration(p.setup.Plan.Nodes) * 100 * time.Millisecond
		randomly(p.setup.Plan, p.journal).LookUp(ctx, between, func() (string, *node.Node) { return p.setup.Name, n })
	})
	return wg
}

func (p *participant) note(text string) {
	p.journal.Record(history.Event{Kind: history.Note, Node: p.setup.Name, Msg: p.setup.Name + ": " + text})
}

func (p *participant) installed(index uint64) {
	p.journal.Record(history.Event{Kind: history.Snapshot, Node: p.setup.Name, Index: index})
}

// The intervals at which a node checks its status and reports its progress.
const (
	lookEvery = 20 * time.Millisecond
	tellEvery = 200 * time.Millisecond
)

// watchStatus reports each term in which the node leads immediately, and its whole status
// periodically.
func (p *participant) watchStatus(ctx context.Context, n *node.Node) {
	var was tenure.Status
	ticker := time.NewTicker(lookEvery)
	defer ticker.Stop()
	for i := 0; ; i++ {
		st := n.Status()
		leads := st.Role == tenure.RoleLeader
		if leads && (was.Role != st.Role || was.Term != st.Term) {
			p.journal.Record(history.Event{Kind: history.Leader, Node: p.setup.Name, Term: st.Term})
		}
		if i%int(tellEvery/lookEvery) == 0 || st.Role != was.Role {
			p.tell(n)
		}
		was = st
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// tell reports the node's progress to the arena, and records the checksum of its state.
func (p *participant) tell(n *node.Node) {
	st := n.Status()
	p.say(word{Status: &status{Cluster: st.ClusterID, Leads: st.Role == tenure.RoleLeader, Term: st.Term, Commit: st.CommitIndex}})
	if st.AppliedIndex > 0 && st.Role != tenure.RoleStopped {
		p.journal.Record(history.Event{
			Kind: history.Sum, Node: p.setup.Name, Index: st.AppliedIndex, Sum: fmt.Sprintf("%016x", st.Checksum),
		})
	}
}

// A process wakes periodically to check that it gets CPU time. A wakeup that is too late counts
// as a stall.
const (
	turnEvery = 20 * time.Millisecond
	stalls    = 150 * time.Millisecond
)

// watchTurns records each stall of this process, including the pauses that the plan injects.
func watchTurns(ctx context.Context, j workload.Journal, name string) {
	ticker := time.NewTicker(turnEvery)
	defer ticker.Stop()
	last := j.Now()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		turn := j.Now()
		waited(j, name, last, "its turn")
		last = turn
	}
}

// waited records a wait that began at since, if it was long enough to be a stall.
func waited(j workload.Journal, name string, since time.Duration, what string) {
	until := j.Now()
	if until-since <= stalls {
		return
	}
	id := j.NextID()
	j.Record(history.Event{T: since, Kind: history.Fault, F: history.Stall, ID: id, Targets: []string{name}, Msg: "for " + what})
	j.Record(history.Event{T: until, Kind: history.Heal, ID: id})
}

// watchDisk notifies the arena that a write of entries begins. Call done when the write has
// finished.
func (p *participant) watchDisk(entries []*raft.Log) (done func()) {
	since := p.journal.Now()
	stored := &storing{At: since}
	for _, entry := range entries {
		stored.Entries = append(stored.Entries, entryID{entry.Index, entry.Term})
	}
	p.say(word{Storing: stored})
	return func() { waited(p.journal, p.setup.Name, since, "its disk") }
}

// nodeAddr returns a node's advertised address. Each other host maps that name to its own relay.
func nodeAddr(name string) string { return name + ":7400" }

// A network is a node.Network on loopback TCP that maps advertised addresses to relays.
type network struct {
	dials    map[string]string
	listens  func(addr string) // receives a listener's real address
	loopback node.Network
}

func newNetwork(dials map[string]string, listens func(addr string)) network {
	return network{dials: dials, listens: listens, loopback: node.TCP()}
}

// Listen implements node.Network. It ignores the address and uses a free port.
func (n network) Listen(string) (net.Listener, error) {
	l, err := n.loopback.Listen("127.0.0.1:0")
	if err == nil {
		n.listens(l.Addr().String())
	}
	return l, err
}

// Dial implements node.Network.
func (n network) Dial(ctx context.Context, addr string) (net.Conn, error) {
	host, _, _ := net.SplitHostPort(addr) // the port is ignored
	relay, known := n.dials[host]
	if !known {
		return nil, fmt.Errorf("dial %s: no relay leads there", addr)
	}
	c, err := n.loopback.Dial(ctx, relay)
	if err != nil {
		return nil, fmt.Errorf("dial %s: %w", addr, err)
	}
	return c, nil
}
