// Package membership gets a node into its cluster and keeps track of the other members:
//
//   - bootstrap.go creates a cluster.
//   - join.go asks an existing cluster for admission, and admit.go is the leader's side.
//   - address.go finds members whose address changed.
//   - moved.go, removed.go and restored.go stop a node that must no longer run.
package membership

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/machine"
	"example.com/tenure/internal/route"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/consensus"
	"example.com/tenure/node/internal/identity"
	"example.com/tenure/node/internal/lifetime"
	"example.com/tenure/node/internal/peers"
	"example.com/tenure/node/internal/port"
	"example.com/tenure/node/internal/storage"
)

// A Peer is a node in the list that bootstraps a cluster.
type Peer struct{ ID, Addr string }

// Config has the settings of a [Membership], which node.Config describes, and the parts of the
// node that it uses.
type Config struct {
	ID               string
	Peers            []Peer
	Join             string
	Nonvoter         bool
	ManualBootstrap  bool
	AbandonedRestore string
	LargestTTL       time.Duration
	ElectionTimeout  time.Duration
	// Seats is true with voter seats. The node then waits until its seats.Keeper requests its
	// admission.
	Seats bool
	// MayGrant returns false while the keeper forbids a restarted node to take part in Raft.
	MayGrant func() bool
	// Arbiter is set with automatic recovery. The store's record then decides which cluster has
	// superseded which, and the claims of peers are ignored.
	Arbiter httpapi.Arbiter
	// Addrs returns the addresses that the configuration or the keeper names.
	Addrs func() []string

	Log       hclog.Logger
	Life      *lifetime.Lifetime
	Self      *identity.Store
	Guard     *storage.Guarded
	Machine   *machine.Machine
	PeerTable *peers.Table
	Conns     *route.Pool
	Raft      *consensus.Raft
}

// A Membership manages one node's membership in its cluster. It is safe for concurrent use.
type Membership struct {
	raft    *consensus.Raft
	guard   *storage.Guarded
	cfg     Config
	log     hclog.Logger
	machine *machine.Machine
	life    *lifetime.Lifetime
	self    *identity.Store
	process string // random; distinguishes processes that use copies of one directory

	port    atomic.Pointer[port.Port] // nil until it is open
	conns   *route.Pool
	peers   *peers.Table
	moves   *moveStore
	cleared chan struct{} // closed once the node may exchange Raft traffic; see survey

	waiting waiting      // why the node cannot serve yet
	joins   atomic.Bool  // the node has asked for admission
	inits   atomic.Int32 // calls of Node.Init in progress
	// formerPeer is the last peer that looked for the data this node had before
	// its directory was emptied, or nil. See [identity.Identity.Doors].
	formerPeer atomic.Pointer[wire.Hello]
	replacing  atomic.Bool // this leader is replacing a member that lost its data
	// reachedAs is an entry of Config.Peers whose address has led to this process, or nil.
	reachedAs atomic.Pointer[Peer]
}

// New fails if the node's data directory must not be used.
func New(cfg Config) (*Membership, error) {
	stored, err := openMoveStore(cfg.Guard.ForNode().Stable)
	if err != nil {
		return nil, err
	}
	if stored.isStale(cfg.Self.Get().ServerID(), stored.get().History) {
		return nil, ErrStaleCopy
	}
	m := &Membership{
		cfg:     cfg,
		log:     cfg.Log,
		life:    cfg.Life,
		self:    cfg.Self,
		guard:   cfg.Guard,
		machine: cfg.Machine,
		peers:   cfg.PeerTable,
		conns:   cfg.Conns,
		raft:    cfg.Raft,
		process: identity.NewToken(),
		moves:   stored,
		cleared: make(chan struct{}),
	}
	return m, m.checkSuperseded()
}

// Listening records that the node's port is open.
func (m *Membership) Listening(p *port.Port) { m.port.Store(p) }

// Start starts Raft if the node already belongs to a cluster. Otherwise it
// bootstraps or joins one in the background.
func (m *Membership) Start(ctx context.Context) error {
	i := m.self.Get()
	if i.ClusterID == "" {
		close(m.cleared)
		if !m.cfg.Seats {
			m.life.Go(m.enter)
		}
		return nil
	}
	if err := m.checkCopied(ctx, i.Addr); err != nil {
		return err
	}
	if err := context.Cause(m.life.Context()); err != nil { // a peer reported that this is a stale copy
		return err
	}
	if err := m.checkRestoredTwice(ctx); err != nil {
		return err
	}
	if err := m.recordOwnMove(); err != nil {
		return err
	}
	if !i.Promise.Stands && !i.Admitted {
		m.life.Go(m.seekAdmission)
	}
	if err := m.participate(ctx); err != nil {
		return err
	}
	if m.alone() && len(m.raft.Latest().Servers) > 1 {
		return errAlone(m.cfg.ID)
	}
	m.life.Go(m.survey)
	return nil
}

// participate starts Raft, and the checks that need it. Later calls do nothing.
func (m *Membership) participate(ctx context.Context) error {
	first, err := m.raft.Start(ctx, m.port.Load(), m)
	if !first {
		return err
	}
	m.waiting.set("no leader is known: the voters are electing, or no majority of them is up and connected")
	m.life.Go(m.watchMembership)
	m.life.Go(m.announce)
	return nil
}

// takePart calls participate on a running node. It retries during a shortage of resources, and
// stops the node after any other error.
func (m *Membership) takePart() error {
	for {
		before := m.guard.Shortages() // Raft's errors do not show whether a shortage was the cause.
		err := m.participate(m.life.Context())
		if err == nil {
			return nil
		}
		if m.guard.Shortages() == before || !m.life.Running() {
			m.life.Fail(err)
			return err
		}
		m.waiting.set("%v", err)
		m.waiting.tell(m.log)
		m.life.Pause(bootstrapPoll)
	}
}

// Cleared is closed once the node may exchange Raft traffic.
func (m *Membership) Cleared() <-chan struct{} { return m.cleared }

// Addr returns the address that the node advertises.
func (m *Membership) Addr() string { return m.port.Load().Advertised() }
