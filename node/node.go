package node

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/fsm"
	"example.com/tenure/internal/budget"
	"example.com/tenure/internal/logqueue"
	"example.com/tenure/internal/machine"
	"example.com/tenure/internal/quota"
	"example.com/tenure/internal/route"
	"example.com/tenure/internal/watch"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/consensus"
	"example.com/tenure/node/internal/feed"
	"example.com/tenure/node/internal/identity"
	"example.com/tenure/node/internal/lifetime"
	"example.com/tenure/node/internal/membership"
	"example.com/tenure/node/internal/monitor"
	"example.com/tenure/node/internal/pace"
	"example.com/tenure/node/internal/peers"
	"example.com/tenure/node/internal/port"
	"example.com/tenure/node/internal/storage"
)

// A Node is a member of the cluster, or on its way to become one. Its methods
// can be called concurrently.
type Node struct {
	store // its Acquire, Renew, Release and Forget
	cfg   Config
	log   hclog.Logger // of the node, before lines
	lines *logqueue.Logger
	life  *lifetime.Lifetime

	self       *identity.Store
	guard      *storage.Guarded
	machine    *machine.Machine
	ring       *watch.Ring
	peers      *peers.Table
	raft       *consensus.Raft
	membership *membership.Membership
	feeds      *feed.Server
	monitor    *monitor.Monitor
	starvation *monitor.Starvation
	journal    journal
	figures    figures
	quota      quota.Quota

	port     *port.Port
	http     *http.Server
	conns    *route.Pool
	router   route.Router   // of this process's own requests
	memory   *budget.Budget // of clients
	reads    chan struct{}  // has one for each read of a client; see inTurn
	listings chan struct{}  // likewise

	listening chan struct{} // closed once all parts exist and the port is open
	returned  chan struct{} // closed once Open has started all that it starts
	closing   atomic.Bool   // it is being torn down
	closed    chan struct{} // closed once everything has stopped
}

// Open starts a node. It returns once the node listens and, where its data says
// that it is a member already, takes part in Raft. A new node goes on to bootstrap
// or join its cluster in the background: WaitReady waits for that.
//
// The error is an [*tenure.InvalidError] for a malformed config. Data that
// can't be read, or is another node's, is an error that names it and what to
// do; nothing was changed then. ctx bounds Open only.
func Open(ctx context.Context, cfg Config) (*Node, error) {
	network := cfg.Network
	cfg, err := cfg.validate()
	if err != nil {
		return nil, err
	}
	lines := logqueue.New(cfg.Logger)
	n := &Node{
		cfg:       cfg,
		log:       lines.Named(cfg.ID),
		lines:     lines,
		listening: make(chan struct{}),
		returned:  make(chan struct{}),
		closed:    make(chan struct{}),
		ring:      watch.NewRing(watch.DefaultSize),
		memory:    budget.New(clientMemory, clientPool),
		reads:     make(chan struct{}, mostReads),
		listings:  make(chan struct{}, mostListings),
		quota:     quota.New(cfg.MaxKeys),
		peers:     &peers.Table{},
	}
	n.starvation = monitor.NewStarvation(n.log, cfg.ElectionTimeout)
	n.life = lifetime.New(n.stopAfter)
	err = n.open(ctx)
	close(n.returned)
	if err != nil {
		n.teardown()
		return nil, err
	}
	n.router.Lifeline = n.newLifeline(network)
	return n, nil
}

// open starts everything; whoever calls it tears down what it started if it
// fails.
func (n *Node) open(ctx context.Context) error {
	if err := cmp.Or(validateHistoryBytes(n.cfg.HistoryBytes), n.checkCertificate()); err != nil {
		return err
	}
	if n.cfg.Keeper == nil { // a replica with seats inherits through its client
		n.inherit() // before the disk is read, which takes its time
	}
	stores, err := n.cfg.Storage.Open()
	if err != nil {
		return err
	}
	n.guard = storage.Guard(stores, storage.GuardConfig{
		Clock:       n.cfg.Clock,
		CheckEntry:  fsm.CheckEntry,
		Fail:        n.life.Fail,
		LeadsOthers: func() bool { return n.raft.LeadsOthers() }, // only Raft calls it
		FailAfter:   n.cfg.DiskTimeout,
		StallAfter:  pace.Conditions{Configured: n.cfg.ElectionTimeout}.Timeouts().Stall,
		Logger:      n.starvation.Logger(),
	})
	if err := n.check(ctx); err != nil {
		return err
	}
	if err := n.identify(); err != nil {
		return err
	}
	n.journal = n.openJournal()
	n.machine = machine.New(machine.Config{Clock: n.cfg.Clock, StoredAt: n.guard.StoredAt, Fail: n.life.Fail, Ring: n.ring,
		OnApply: n.journal.applied, OnRestore: n.journal.restored})
	n.conns = route.NewPool(n.cfg.Network, func() wire.Hello {
		h := n.hello()
		h.Addr = n.Addr()
		return h
	})
	n.raft = n.newRaft()
	n.ring.Age = n.raft.Age
	n.feeds = feed.NewServer(n.life, n.cfg.Clock, n.machine, n.ring, n.raft)
	relayer := &relayer{id: n.cfg.ID, life: n.life, raft: n.raft, peers: n.peers, machine: n.machine, conns: n.conns}
	n.router = *n.raft.Router()
	n.router.Endpoint = relayer.endpointOrRelay
	n.router.Self = n
	n.store = store{n.router.Store()}
	if n.membership, err = n.newMembership(); err != nil {
		return fmt.Errorf("%s: %w", n.guard.ForNode().Name, err)
	}
	n.monitor = n.newMonitor()
	if err := n.listen(); err != nil {
		return err
	}
	n.monitor.Start()
	return n.membership.Start(ctx)
}

// check reads everything that is stored, which takes as long as the disk does.
func (n *Node) check(ctx context.Context) error {
	checked := make(chan error, 1)
	go func() { checked <- n.guard.Check() }()
	select {
	case err := <-checked:
		return err
	case <-n.life.Done():
		return n.Err()
	case <-ctx.Done():
		return fmt.Errorf("reading %s: %w", n.guard.ForNode().Name, ctx.Err())
	}
}

// identify reads or makes the identity of the node's data.
func (n *Node) identify() error {
	if n.cfg.Keeper != nil { // a replica's name may change while its disk stays
		stored, _ := identity.Read(n.guard.ForNode().Stable) // Open reports the error
		n.cfg.ID = cmp.Or(stored.ID, n.cfg.ID)
	}
	self, err := identity.Open(n.guard.ForNode().Stable, n.cfg.ID)
	if err != nil {
		return err
	}
	if self.Get().Removed {
		return fmt.Errorf("%s: %w", n.guard.ForNode().Name, ErrRemoved)
	}
	n.self = self
	return nil
}

// Addr returns the HOST:PORT at which the others reach the node.
func (n *Node) Addr() string { return n.port.Advertised() }

// Done is closed when the node has failed or was closed; Err says why.
func (n *Node) Done() <-chan struct{} { return n.life.Done() }

// Err returns why the node stopped: [ErrClosed] after Close, [ErrRemoved], or
// what failed. It is nil while the node works.
func (n *Node) Err() error { return n.life.Err() }
