package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/leader"
	"example.com/tenure/internal/route"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/port"
)

// dialTimeout bounds one attempt to connect to another node.
const dialTimeout = 2 * time.Second

// Bounds of what clients cost, so that none of them can keep the others from
// their leases. How many connections there may be is up to the port.
const (
	headerTime = 10 * time.Second // to send the header of an HTTP request
	idleTime   = 2 * time.Minute  // of an HTTP connection between two requests

	// The requests of a client can always take as much memory as clientMemory;
	// what takes more has clientPool together.
	clientMemory = 64 << 10
	clientPool   = 32 << 20
	// commandMemory is what one command takes until it is answered, and
	// taskMemory what a request takes that has a goroutine of its own.
	commandMemory = 600
	taskMemory    = 8 << 10
	// leaseMemory is what a client can always take besides for each lease of the
	// owner that it renews for: enough for two renewals of all of them at a
	// time, which are large requests after an outage.
	leaseMemory = 2 * (commandMemory + 200)
)

// listen opens the node's port, with the API on it. Raft's streams are refused
// until the node takes part in Raft.
func (n *Node) listen() error {
	p, err := port.Open(port.Config{
		Network:   n.cfg.Network,
		Listen:    n.cfg.Listen,
		Advertise: n.cfg.Advertise,
		Self:      n.hello,
		Greeted:   n.greeted,
		Ready:     n.participates,
		Serve:     n.serveConn,
		Refused:   n.turnedAway,
		Logger:    n.raftLog("port"),
	})
	if err != nil {
		return err
	}
	n.port = p
	n.conns = route.NewPool(n.cfg.Network, func() wire.Hello {
		h := n.hello()
		h.Addr = p.Advertised()
		return h
	})
	n.http = &http.Server{
		Handler:           n.httpHandler(),
		ConnState:         p.ConnState,
		ReadHeaderTimeout: headerTime,
		IdleTimeout:       idleTime,
		MaxHeaderBytes:    64 << 10,
		BaseContext:       func(net.Listener) context.Context { return n.ctx },
		ConnContext:       func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, httpConn{}, c) },
		ErrorLog:          n.log.Named("http").StandardLogger(nil),
	}
	n.background.start(func() { _ = n.http.Serve(p.HTTP()) }) // returns when the port closes
	close(n.opened)
	return nil
}

// turnedAway hears of a connection that was refused.
func (n *Node) turnedAway(r *wire.Refused) {
	n.figures.refuse(r.Code.String())
	if r.Peer.Purpose != wire.PurposeRaft || r.Peer.ClusterID == "" {
		return
	}
	// A node that was let in, and not told so yet, is looked for as well. First members that
	// accepted a cluster tell each other.
	untold := r.Code == wire.CodeNotMember && n.identity().Promise.Cluster == nil
	if r.Code == wire.CodeOtherIncarnation || untold {
		n.formerPeer.Store(&r.Peer)
	}
}

// hello is what this node says of itself at the start of every connection.
func (n *Node) hello() wire.Hello {
	i := n.identity()
	hasRun := len(i.Predecessors) > 0 && (i.Addr != restoredAddr || n.raft.Load() != nil)
	return wire.Hello{ClusterID: i.ClusterID, Predecessors: i.Predecessors, HasRun: hasRun, NodeID: i.ID, Incarnation: i.Incarnation, FormatVersion: fsm.FormatVersion}
}

// serveConn serves one connection of the framed protocol.
func (n *Node) serveConn(conn net.Conn, peer wire.Hello) {
	<-n.opened
	var config wire.Config
	if peer.NodeID == "" {
		config.Memory = n.memory
		config.Busy = func(busy bool) { n.port.Use(conn, busy) }
	}
	err := wire.Serve(n.ctx, conn, config, &handler{node: n, conn: conn, role: conn.(auth.Peer).Role(), client: peer.NodeID == ""})
	n.log.Debug("a connection ended", "peer", peer.NodeID, "reason", err)
}

// raftTimeout is how long a call of Raft may take, to connect included. A follower
// answers once its disk has synced, and while it doesn't its heartbeats wait behind that.
func (n *Node) raftTimeout() time.Duration { return max(2*n.cfg.ElectionTimeout, time.Second) }

// openTransport starts Raft's side of the port.
func (n *Node) openTransport() *port.Transport {
	return n.port.NewTransport(port.TransportConfig{
		Timeout: n.raftTimeout(),
		Find:    n.find,
		Needs: func(server raft.ServerID, term uint64) bool {
			r := n.raft.Load()
			return r != nil && r.State() == raft.Leader && r.CurrentTerm() == term && n.isMember(server)
		},
		Silenced:     n.guard.Stalled,
		CheckEntries: n.guard.CheckReceived,
		Stored:       n.guard.AwaitStored,
		Applied: func() (index uint64, known bool) {
			if r := n.raft.Load(); r != nil {
				return r.AppliedIndex(), true
			}
			return 0, false
		},
		Heard:            n.heard,
		Left:             n.peerLeft,
		Refused:          n.refusedVote,
		OtherCluster:     n.succeeded,
		SnapshotOutdated: n.renewSnapshot,
		Logger:           n.raftLog("transport"),
	})
}

// succeeded stops this node if the one that it found at a member's address belongs
// to a cluster that was restored from a backup of this one, which was declared to be
// gone then: both would grant. Nothing is written, so if the restore was the mistake,
// the node starts again once the other cluster is stopped.
func (n *Node) succeeded(peer wire.Hello) {
	if cluster := n.identity().ClusterID; slices.Contains(peer.Predecessors, cluster) {
		n.fail(fmt.Errorf("cluster %s was restored from a backup of this node's cluster %s, and %s belongs to it: "+
			"of the two only one may run; to let this node join the new one, empty its data folder", peer.ClusterID, cluster, peer.NodeID))
	}
}

// handler answers the operations of the framed protocol: from clients, and from
// other nodes that pass on what they were asked.
type handler struct {
	node *Node
	conn net.Conn
	role auth.Role // of the other end
	// client says that the other end is no node, and keeps that it holds leases, as
	// the port knows.
	client, keeps bool
}

// roles are what the operations take. Those that are not here are for nodes.
var roles = map[byte]auth.Role{
	wire.OpConfigure: auth.Admin, wire.OpJoin: auth.Admin, wire.OpRemove: auth.Admin, wire.OpTransfer: auth.Admin,
	wire.OpLease: auth.Lease, wire.OpGet: auth.Read, wire.OpMembers: auth.Read, wire.OpList: auth.Read, wire.OpFollow: auth.Read,
}

func (h *handler) Handle(req *wire.Request) {
	n := h.node
	need, known := roles[req.Op]
	if !known {
		need = auth.Node
	}
	if h.role < need {
		req.Reply(wire.AppendFailure(nil, &tenure.InvalidError{Field: "role", Value: h.role.String(), Bound: fmt.Sprintf("%v or more for this operation", need)}))
		return
	}
	switch req.Op {
	case wire.OpLease:
		h.serveLease(req)
	case wire.OpReadIndex:
		n.serveReadIndex(req)
	case wire.OpGet:
		serve(n, req, inTurn(h, n.reads, func(ctx context.Context, key string) (any, error) { return n.get(ctx, key, hops(req)) }))
	case wire.OpList:
		list := inTurn(h, n.listings, func(ctx context.Context, l tenure.Listing) (any, error) {
			page, err := n.listFor(ctx, l)
			return encoded(wire.AppendPage(nil, &page)), err
		})
		serve(n, req, func(ctx context.Context, l tenure.Listing) (any, error) {
			if err := l.Validate(); err != nil { // what can't be need not wait for its turn
				return nil, err
			}
			return list(ctx, l)
		})
	case wire.OpFollow:
		if !affordable(req, req.Linger()) {
			return
		}
		serve(n, req, func(ctx context.Context, ask wire.Follow) (any, error) { return n.watchFor(ctx, &ask) })
	case wire.OpState:
		serve(n, req, func(_ context.Context, index uint64) (any, error) { return n.stateAt(index), nil })
	case wire.OpAges:
		serve(n, req, func(_ context.Context, from uint32) (any, error) { return n.agesFor(from), nil })
	case wire.OpIdentify:
		serve(n, req, func(context.Context, struct{}) (any, error) { return n.introduction(), nil })
	case wire.OpPromise:
		serve(n, req, func(_ context.Context, ask wire.Attempt) (any, error) { return n.promise(&ask) })
	case wire.OpBootstrap:
		serve(n, req, func(_ context.Context, ask wire.Bootstrap) (any, error) { return nil, n.acceptCluster(&ask) })
	case wire.OpSilence:
		serve(n, req, func(_ context.Context, server raft.ServerID) (any, error) {
			if n.guard.Stalled() {
				return nil, errors.New("its disk hangs, and it votes no more")
			}
			return n.silenceOf(server), nil
		})
	case wire.OpAdmit:
		serve(n, req, func(_ context.Context, ask wire.Admission) (any, error) { return nil, n.admitted(&ask) })
	case wire.OpMembers:
		serve(n, req, func(ctx context.Context, _ struct{}) (any, error) { return n.members(ctx, hops(req)) })
	case wire.OpJoin:
		serve(n, req, func(ctx context.Context, ask wire.Join) (any, error) { return nil, n.join(ctx, &ask, hops(req)) })
	case wire.OpConfigure:
		serve(n, req, func(ctx context.Context, c tenure.ClusterChange) (any, error) {
			return nil, n.configure(ctx, c, hops(req))
		})
	case wire.OpRemove:
		serve(n, req, func(ctx context.Context, id string) (any, error) { return nil, n.remove(ctx, id, hops(req)) })
	case wire.OpTransfer:
		serve(n, req, func(ctx context.Context, id string) (any, error) { return nil, n.transfer(ctx, id, hops(req)) })
	default:
		req.Reply(wire.AppendFailure(nil, &tenure.UnavailableError{Reason: "this node does not know the operation: upgrade it"}))
	}
}

// hops is how many times a request may still be passed on: once, and never
// again.
func hops(req *wire.Request) int {
	if req.Flags&wire.FlagForwarded != 0 {
		return 0
	}
	return 1
}

// An encoded answer goes over the wire as it is.
type encoded []byte

// serve decodes what an operation takes and answers it on a goroutine of its
// own, for as long as the caller waits.
func serve[Ask any](n *Node, req *wire.Request, f func(ctx context.Context, ask Ask) (any, error)) {
	var ask Ask
	if err := wire.DecodeMessage(req.Payload, &ask); err != nil {
		req.Reply(wire.AppendFailure(nil, malformed(err)))
		return
	}
	if !affordable(req, req.Spend(taskMemory)) {
		return
	}
	n.background.start(func() {
		ctx, cancel := n.bound(req.Context())
		defer cancel()
		answer, err := f(ctx, ask)
		var notLeader *wire.NotLeader
		switch {
		case errors.As(err, &notLeader):
			req.Reply(wire.AppendFailure(nil, notLeader))
			return
		case err != nil:
			req.Reply(wire.AppendFailure(nil, asUnavailable(err)))
			return
		}
		if p, ok := answer.(encoded); ok {
			req.Reply(p)
			return
		}
		req.Reply(wire.AppendAnswer(nil, answer))
	})
}

// mostReads is how many reads of clients over the framed protocol are under way at a
// time. The others sleep. Whoever asks without waiting for the answers would have thousands of
// goroutines ready to run else, and Raft and the renewals of others would stand
// behind all of them, at every step. Listings have fewer turns, and their own: one takes
// as long as thousands of the others.
const (
	mostReads    = 256
	mostListings = 16
)

// inTurn has f wait until there are fewer reads than that. What another node passes
// on had its turn there: two nodes must not wait for each other.
func inTurn[Ask any](h *handler, turns chan struct{}, f func(context.Context, Ask) (any, error)) func(context.Context, Ask) (any, error) {
	if !h.client {
		return f
	}
	return func(ctx context.Context, ask Ask) (any, error) {
		select {
		case turns <- struct{}{}:
			defer func() { <-turns }()
			return f(ctx, ask)
		case <-ctx.Done():
			return nil, &tenure.UnavailableError{Reason: fmt.Sprintf("this node works on at most %d reads of a kind at a time, and others came first: ask for less at once, or again later", cap(turns)), Err: ctx.Err()}
		}
	}
}

// affordable refuses a request for which there is no memory, as Spend or Linger say.
func affordable(req *wire.Request, err error) bool {
	if err != nil {
		req.Reply(wire.AppendFailure(nil, &tenure.UnavailableError{Reason: err.Error()}))
	}
	return err == nil
}

func malformed(err error) error {
	return &tenure.InvalidError{Field: "request", Value: err.Error(), Bound: "well formed"}
}

// serveLease proposes a batch if this node leads, and passes it on if it may.
// It starts no goroutine on the leader.
func (h *handler) serveLease(req *wire.Request) {
	n := h.node
	first, count, waiting, err := wire.PeekLeaseRequest(req.Payload)
	if err != nil {
		req.Reply(wire.AppendFailure(nil, malformed(err)))
		return
	}
	if first.Kind != fsm.Acquire {
		held := n.machine.Holds(first.Owner)
		req.Reserve(first.Owner, held*leaseMemory)
		if keeps := held > 0; keeps != h.keeps {
			h.keeps = keeps
			n.port.Keep(h.conn, keeps)
		}
	}
	// What waits has memory of its own, and must not need it twice.
	if waiting && !affordable(req, req.Linger()) || !affordable(req, req.Spend(count*commandMemory)) {
		return
	}
	commands, waits, err := wire.DecodeLeaseRequest(req.Payload)
	if err != nil {
		req.Reply(wire.AppendFailure(nil, malformed(err)))
		return
	}
	b := route.Batch{Commands: commands, Waits: waits}
	if b.Mixed() {
		req.Reply(wire.AppendFailure(nil, malformed(errors.New("acquires together with other commands"))))
		return
	}
	if s := n.sequencer.Load(); s != nil {
		n.proposeLease(req, b, s)
		return
	}
	if hops(req) == 0 {
		req.Reply(wire.AppendFailure(nil, n.notLeader()))
		return
	}
	n.background.start(func() { n.passOn(req, b) })
}

// proposeLease answers a batch from this node's own log.
func (n *Node) proposeLease(req *wire.Request, b route.Batch, s *leader.Sequencer) {
	if b.Check(n.askableTTL()) != nil {
		n.background.start(func() { n.passOn(req, b) }) // the router answers the invalid ones
		return
	}
	ask := &leader.Request{Commands: b.Commands, Waits: b.Waits, Done: func(r *leader.Request) {
		req.Reply(wire.AppendLeaseAnswer(nil, b.Commands, r.Results))
	}}
	submit(req, s, ask)
}

// submit has the sequencer answer a request, for as long as its caller waits.
func submit(req *wire.Request, s *leader.Sequencer, ask *leader.Request) {
	if err := s.Submit(ask); err != nil {
		req.Reply(wire.AppendFailure(nil, err))
		return
	}
	req.OnEnd(func() { s.End(ask, context.Canceled) })
}

// passOn makes one attempt at the leader on behalf of another's caller, which
// decides itself whether to make another one.
func (n *Node) passOn(req *wire.Request, b route.Batch) {
	ctx, cancel := n.bound(req.Context())
	defer cancel()
	results := n.router.Once(ctx, b)
	req.Reply(wire.AppendLeaseAnswer(nil, b.Commands, results))
}

func (n *Node) serveReadIndex(req *wire.Request) {
	s := n.sequencer.Load()
	if s == nil {
		req.Reply(wire.AppendFailure(nil, n.notLeader()))
		return
	}
	ask := &leader.Request{Done: func(r *leader.Request) {
		if r.Err != nil {
			req.Reply(wire.AppendFailure(nil, r.Err))
			return
		}
		req.Reply(wire.AppendAnswer(nil, r.Index))
	}}
	submit(req, s, ask)
}

// httpHandler serves the HTTP API.
func (n *Node) httpHandler() http.Handler {
	cfg := httpapi.Config{Backend: backend{n}, MaxLong: max(n.port.MaxHTTP()/2, 1)}
	if host, _, err := net.SplitHostPort(n.cfg.Advertise); err == nil {
		cfg.Hosts = []string{host}
	}
	if n.cfg.TLS != nil { // whoever asks for that name has checked that a node answers
		cfg.Hosts = append(cfg.Hosts, cmp.Or(n.cfg.TLS.NodeName, auth.DefaultNodeName))
	}
	cfg.Role = n.roleOf
	cfg.Hello = func() wire.Hello {
		if !n.participates() {
			return wire.Hello{}
		}
		return n.hello()
	}
	return httpapi.NewHandler(cfg)
}

func (n *Node) participates() bool { return n.raft.Load() != nil }

// httpConn is where a request's context has its connection.
type httpConn struct{}

// roleOf returns what the sender of an HTTP request may do, by his certificate
// or his token. The token may come as the password of a browser.
func (n *Node) roleOf(r *http.Request) auth.Role {
	role := r.Context().Value(httpConn{}).(auth.Peer).Role()
	if n.cfg.TLS == nil || n.cfg.TLS.Tokens == nil {
		return role
	}
	token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	if !ok {
		_, token, _ = r.BasicAuth()
	}
	return max(role, n.cfg.TLS.Tokens.Role(token))
}

// backend is a node as the HTTP API sees it.
type backend struct{ *Node }

func (b backend) Backup(ctx context.Context, w io.Writer) error {
	_, err := b.Node.Backup(ctx, w)
	return err
}
