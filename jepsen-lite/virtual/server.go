package virtual

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/node"
)

// A server is a node of the cluster: its disk, and the process that runs on it.
type server struct {
	arena *arena
	name  string
	turn  chan struct{} // held while it is started or crashed

	mu      sync.Mutex
	down    int // faults that keep it down
	strikes int // such faults so far
	disks   []*Disk
	joins   bool // it was removed from the cluster and joins it anew
	moved   bool // it listens at another address than the one that is listed
	host    *Host
	still   *standstill
	clock   stillClock
	node    *node.Node // nil while it is down
	runs    int        // incarnations so far

	excused map[int]bool // incarnations that a fault gave a reason to stop
}

func (a *arena) newServer(name string) *server {
	s := &server{arena: a, name: name, turn: make(chan struct{}, 1), excused: make(map[int]bool)}
	s.insertDisk()
	return s
}

// servers returns every server that has ever been a member.
func (a *arena) servers() []*server {
	var all []*server
	for i := range a.plan.Nodes {
		all = append(all, a.nodes[plan.NodeName(i)])
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return append(all, a.spares...)
}

func addr(name string) string { return name + ":7400" }

// addr is where the server's node listens now.
func (s *server) addr() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.moved {
		return s.name + ":7401"
	}
	return addr(s.name)
}

// bootstrap starts all nodes and waits until they can serve.
func (a *arena) bootstrap() error {
	for i := range a.plan.Nodes {
		name := plan.NodeName(i)
		a.nodes[name] = a.newServer(name)
		a.addrs = append(a.addrs, addr(name))
	}
	for i := range a.plan.Nodes {
		if err := a.nodes[plan.NodeName(i)].start(); err != nil {
			return err
		}
	}
	n := nemesis.Nemesis{Plan: a.plan.Bootstrapping(), Arena: a, Links: a.net}
	if err := n.Strike(a.ctx); err != nil {
		return fmt.Errorf("while the cluster is bootstrapped: %w", err)
	}
	ctx, cancel := context.WithTimeout(a.ctx, a.plan.BootstrapTakes())
	defer cancel()
	clusters := make(map[string]string)
	for name, s := range a.nodes {
		n, _ := s.running()
		if err := n.WaitReady(ctx); err != nil {
			a.breach(name, "is in no cluster %v after everything was healed: %v: %s", a.plan.BootstrapTakes(), err, n.Status().WaitsFor)
			return errNotBootstrapped
		}
		clusters[n.Status().ClusterID] += " " + name
	}
	if len(clusters) > 1 {
		a.breach(a.plan.Hosts()[0], "and the other nodes of its list are in %d clusters: %v", len(clusters), clusters)
		return errNotBootstrapped
	}
	return nil
}

// errNotBootstrapped ends a run before it has begun. The history says why.
var errNotBootstrapped = errors.New("the cluster was not bootstrapped")

// insertDisk gives the server an empty disk. The previous one is kept for the check of the log.
func (s *server) insertDisk() {
	a := s.arena
	s.mu.Lock()
	defer s.mu.Unlock()
	seed := a.plan.Seed*plan.MaxNodes + uint64(len(a.nodes)) + uint64(len(s.disks))<<32
	disk := NewDisk(seed, func(index uint64) {
		a.Record(history.Event{Kind: history.Snapshot, Node: s.name, Index: index})
	}, s.mustStop)
	if a.slowed.Load() {
		disk.Slow(time.Duration(a.plan.Conditions.Sync))
	}
	s.disks = append(s.disks, disk)
}

// disk returns the disk that the server has now.
func (s *server) disk() *Disk {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.disks[len(s.disks)-1]
}

// start runs a new process on the server's disk.
func (s *server) start() error {
	a := s.arena
	host, still := a.net.Host(s.name), newStandstill()
	clock := stillClock{a.newClock(s.name), still}
	cfg := a.config(s.name, s.addr())
	cfg.Storage, cfg.Network, cfg.Clock = stillDisk{s.disk(), still, host}, host, clock
	if s.joining() {
		cfg.Join, cfg.Peers = a.joinList(s.name), nil
	}
	n, err := node.Open(a.ctx, cfg)
	if err != nil {
		return fmt.Errorf("start node %s: %w", s.name, err)
	}
	s.mu.Lock()
	s.host, s.still, s.clock, s.node = host, still, clock, n
	s.runs++
	s.mu.Unlock()
	s.embed()
	return nil
}

// config returns the settings that all processes with a node's name share.
func (a *arena) config(name, listen string) node.Config {
	cfg := node.Config{
		ID: name, Listen: listen, ElectionTimeout: time.Duration(a.plan.Election), LargestTTL: 2 * time.Duration(a.plan.TTL),
		SnapshotThreshold: a.plan.Snapshot, Logger: a.nodeLogger(name),
	}
	for i := range a.plan.Nodes {
		cfg.Peers = append(cfg.Peers, node.Peer{ID: plan.NodeName(i), Addr: addr(plan.NodeName(i))})
	}
	return cfg
}

// crash ends the process: nothing of it reaches network or disk any more.
func (s *server) crash() {
	s.mu.Lock()
	n, host, still := s.node, s.host, s.still
	s.node = nil
	s.mu.Unlock()
	if n == nil {
		return
	}
	closeEmbedded := s.killEmbedded()
	host.Die()
	s.disk().Crash()
	still.end()
	s.arena.left.Go(func() {
		_ = n.Close() // fails, because its disk is gone
		closeEmbedded()
	})
}

// joining reports whether the node was removed and joins anew.
func (s *server) joining() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.joins
}

// revive starts the node unless it is running or must stay down. It also restarts a node that
// has stopped with permission. It returns the new incarnation, or 0 if it started none. The
// caller holds the server's turn.
func (s *server) revive() (run int, err error) {
	if n, run := s.running(); n != nil && n.Err() != nil && s.mayStop(run) && !s.staysDown() {
		s.crash()
	}
	if n, _ := s.running(); n != nil || s.staysDown() {
		return 0, nil
	}
	if err := s.start(); err != nil {
		return 0, err
	}
	_, run = s.running()
	return run, nil
}

// staysDown reports whether a fault keeps the node down.
func (s *server) staysDown() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.down > 0
}

// stands reports whether an incarnation is running and no fault hinders it.
func (s *server) stands(run int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.down == 0 && s.node != nil && s.runs == run && s.node.Err() == nil
}

// strike records a fault that stops or hinders the node. The caller holds the server's lock.
func (s *server) strike() { s.down, s.strikes = s.down+1, s.strikes+1 }

// undisturbed returns a function that reports whether an incarnation has been free of such
// faults and of descriptor limits since this call. Only then must the node respond.
func (s *server) undisturbed(run int) func() bool {
	stood := s.stands(run)
	s.mu.Lock()
	defer s.mu.Unlock()
	strikes, unlimited := s.strikes, s.host.unlimited()
	return func() bool {
		stands := s.stands(run)
		s.mu.Lock()
		defer s.mu.Unlock()
		return stood && stands && s.strikes == strikes && unlimited()
	}
}

// running returns the node, nil while it is down, and which incarnation of it.
func (s *server) running() (*node.Node, int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.node, s.runs
}

// leader returns the name of the node that leads in the highest term, "" if
// none does.
func (a *arena) leader() string {
	name, term := "", uint64(0)
	for i := range a.plan.Nodes {
		s := a.nodes[plan.NodeName(i)]
		if n, _ := s.running(); n != nil {
			if st := n.Status(); st.Role == tenure.RoleLeader && st.Term > term {
				name, term = s.name, st.Term
			}
		}
	}
	return name
}

func (a *arena) closeNodes() {
	var closing sync.WaitGroup
	for _, s := range a.nodes {
		if n, _ := s.running(); n != nil {
			closing.Go(func() {
				if err := n.Close(); err != nil {
					a.note(fmt.Sprintf("close %s: %v", s.name, err))
				}
			})
		}
	}
	closing.Wait()
}

// A standstill simulates SIGSTOP by blocking a process in its calls to the simulation. Its
// computation and runtime timers continue, but have no visible effect until it resumes. A nil
// standstill never blocks.
type standstill struct {
	mu      sync.Mutex
	changed *sync.Cond
	holds   int // active calls of hold
	dead    bool
}

func newStandstill() *standstill {
	s := &standstill{}
	s.changed = sync.NewCond(&s.mu)
	return s
}

// pass blocks while the process is paused, and reports whether it is alive.
func (s *standstill) pass() bool {
	if s == nil {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.holds > 0 && !s.dead {
		s.changed.Wait()
	}
	return !s.dead
}

// hold pauses the process until release is called. Calls can be nested.
func (s *standstill) hold() { s.change(func() { s.holds++ }) }

func (s *standstill) release() { s.change(func() { s.holds-- }) }

// end marks the process as dead, and wakes its blocked goroutines.
func (s *standstill) end() { s.change(func() { s.dead = true }) }

func (s *standstill) change(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	s.changed.Broadcast()
}

// A stillClock is a node's clock. It advances during a pause, but its timers wait.
type stillClock struct {
	*Clock
	still *standstill
}

// AfterFunc implements tenure.Clock.
func (c stillClock) AfterFunc(d time.Duration, f func()) tenure.Timer {
	return c.Clock.AfterFunc(d, func() {
		if c.still.pass() {
			f()
		}
	})
}

// A stillDisk is a disk that observes one process's pauses and descriptor limit.
type stillDisk struct {
	*Disk
	still *standstill
	host  *Host
}

// Open implements node.Storage.
func (d stillDisk) Open() (node.Stores, error) { return d.open(d.still, d.host) }

// A replica shares a process, a host and a clock with its embedded node, so they start, pause
// and die together. If the node stops, the replica has no store until both are restarted.

// serverOf returns the server of the node that a replica embeds, nil if it
// embeds none.
func (a *arena) serverOf(replica string) *server { return a.nodes[a.plan.HostOf(replica)] }

// embed starts the replica that embeds the node which was just started, if
// there is one.
func (s *server) embed() {
	name := s.arena.plan.EmbeddedIn(s.name)
	if name != "" && s.arena.replicas.Load() && s.arena.ctx.Err() == nil {
		s.arena.begin(name)
	}
}

// killEmbedded kills the replica that embeds a crashing node. It returns the cleanup to run
// after the node has stopped.
func (s *server) killEmbedded() (closeEmbedded func()) {
	a, name := s.arena, s.arena.plan.EmbeddedIn(s.name)
	a.mu.Lock()
	p := a.processes[name]
	delete(a.processes, name)
	a.mu.Unlock()
	if p == nil {
		return func() {}
	}
	p.kill()
	return p.close
}

// killReplicas kills replicas and their embedded nodes.
func (a *arena) killReplicas(f *plan.Fault, hosts []string) func() {
	return a.apart(f, hosts, (*arena).kill, (*arena).killHolders)
}

// pauseReplicas pauses replicas and their embedded nodes.
func (a *arena) pauseReplicas(f *plan.Fault, hosts []string) func() {
	return a.apart(f, hosts, (*arena).pause, (*arena).pauseHolders)
}

// apart applies withNode to the hosts that have a node, and without to the others.
func (a *arena) apart(f *plan.Fault, hosts []string, withNode, without take) (heal func()) {
	var nodes, replicas []string
	for _, host := range hosts {
		if a.nodes[host] != nil {
			nodes = append(nodes, host)
		} else {
			replicas = append(replicas, host)
		}
	}
	healNodes, healReplicas := withNode(a, f, nodes), without(a, f, replicas)
	return func() {
		healNodes()
		healReplicas()
	}
}
