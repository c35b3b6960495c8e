package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/access"
	"example.com/tenure/internal/leader"
	"example.com/tenure/internal/route"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/consensus"
)

// handler serves the binary protocol, to clients and to nodes that forward requests.
type handler struct {
	node  *Node
	conn  net.Conn
	guard *access.Guard // of the other end
	// client is true if the peer is not a node.
	client bool
}

func (n *Node) newHandler(conn net.Conn, peer wire.Hello) *handler {
	guard := &access.Guard{Caller: auth.CallerOf(conn), Remote: conn.RemoteAddr().String(), Audit: n.journal.audit}
	return &handler{node: n, conn: conn, guard: guard, client: peer.NodeID == ""}
}

func (h *handler) Handle(req *wire.Request) {
	n := h.node
	if err := h.authorize(req); err != nil {
		req.Reply(wire.AppendFailure(nil, err))
		return
	}
	if (req.Op == wire.OpGet || req.Op == wire.OpList) && !(affordable(req, req.Demote()) && affordable(req, req.Spend(readMemory))) {
		return
	}
	switch req.Op {
	case wire.OpLease:
		h.serveLease(req)
	case wire.OpReadIndex:
		n.serveReadIndex(req)
	case wire.OpGet:
		serve(n, req, inTurn(h, n.reads, func(ctx context.Context, key string) (any, error) {
			if err := h.guard.Key("get", key, auth.Read); err != nil {
				return nil, err
			}
			return n.get(ctx, key, hops(req))
		}))
	case wire.OpList:
		list := inTurn(h, n.listings, func(ctx context.Context, l tenure.Listing) (any, error) {
			page, err := h.list(ctx, l)
			return encoded(wire.AppendPage(nil, &page)), err
		})
		serve(n, req, func(ctx context.Context, l tenure.Listing) (any, error) {
			checked := l
			checked.Cursor = ""                        // still has its index; List validates the rest
			if err := checked.Validate(); err != nil { // an invalid request need not wait for its turn
				return nil, err
			}
			return list(ctx, l)
		})
	case wire.OpFollow:
		if !affordable(req, req.Linger()) {
			return
		}
		serve(n, req, func(ctx context.Context, ask wire.Follow) (_ any, err error) {
			if ask.Options, err = h.guard.Watch(ask.Options); err != nil {
				return nil, err
			}
			response, err := n.feeds.Serve(ctx, &ask)
			return encoded(response), err
		})
	case wire.OpMembers:
		serve(n, req, func(ctx context.Context, _ struct{}) (any, error) { return n.raft.Members(ctx, hops(req)) })
	case wire.OpJoin:
		serve(n, req, func(ctx context.Context, ask wire.Join) (any, error) {
			return nil, n.membership.Join(ctx, &ask, hops(req))
		})
	case wire.OpConfigure:
		serve(n, req, func(ctx context.Context, c tenure.ClusterChange) (any, error) {
			return nil, n.configure(ctx, c, hops(req))
		})
	case wire.OpPrune:
		serve(n, req, func(ctx context.Context, p tenure.PruneRequest) (any, error) { return n.prune(ctx, p, hops(req)) })
	case wire.OpRemove:
		serve(n, req, func(ctx context.Context, id string) (any, error) { return nil, n.membership.Remove(ctx, id, hops(req)) })
	case wire.OpTransfer:
		serve(n, req, func(ctx context.Context, id string) (any, error) { return nil, n.raft.Transfer(ctx, id, hops(req)) })
	default:
		n.servePeer(req)
	}
}

// hops returns how often a request may still be forwarded. A request is forwarded at most once.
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
	if !affordable(req, req.Demote()) || !affordable(req, req.Spend(taskMemory)) {
		return
	}
	waited := req.Context() // thousands of goroutines would queue for the connection's lock
	n.life.Go(func() {
		ctx, cancel := n.life.Bound(waited)
		defer cancel()
		answer, err := f(ctx, ask)
		var notLeader *wire.NotLeader
		switch {
		case errors.As(err, &notLeader):
			req.Reply(wire.AppendFailure(nil, notLeader))
			return
		case err != nil:
			req.Reply(wire.AppendFailure(nil, consensus.AsUnavailable(err)))
			return
		}
		if p, ok := answer.(encoded); ok {
			req.Reply(p)
			return
		}
		req.Reply(wire.AppendAnswer(nil, answer))
	})
}

// mostReads limits the concurrent reads of clients over the binary protocol. Without it, a
// client that does not wait for responses could make thousands of goroutines runnable, which
// would delay Raft and renewals. Listings have a separate, lower limit, because one takes as
// long as thousands of other reads.
const (
	mostReads    = 256
	mostListings = 16
)

// readMemory is what a read pays on top of taskMemory. It limits the reads that wait for
// a turn to about a thousand. More of them delay renewals, when they start or end together.
const readMemory = 24 << 10

// inTurn makes f wait for a free slot. A forwarded request has already waited at its first
// node, and is exempt so that two nodes cannot wait for each other.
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
			return nil, &tenure.UnavailableError{Reason: fmt.Sprintf("the limit of %d concurrent reads is reached: send fewer, or retry later", cap(turns)), Err: ctx.Err()}
		}
	}
}

// affordable refuses a request if Spend or Linger found no memory for it.
func affordable(req *wire.Request, err error) bool {
	if err != nil {
		req.Reply(wire.AppendFailure(nil, &tenure.UnavailableError{Reason: err.Error()}))
	}
	return err == nil
}

func malformed(err error) error {
	return &tenure.InvalidError{Field: "request", Value: err.Error(), Bound: "well formed"}
}

// serveLease proposes a batch if this node leads, and otherwise forwards it if that is allowed.
// It starts no goroutine on the leader.
func (h *handler) serveLease(req *wire.Request) {
	n := h.node
	first, count, waiting, err := wire.PeekLeaseRequest(req.Payload)
	if err != nil {
		req.Reply(wire.AppendFailure(nil, malformed(err)))
		return
	}
	if first.Kind != fsm.Acquire && h.guard.RoleFor(first.Key) >= auth.Lease {
		held := n.machine.Holds(first.Owner)
		req.Reserve(first.Owner, held*leaseMemory)
		if held > 0 && first.Kind == fsm.Renew {
			n.port.Keep(h.conn, min(first.TTL, n.raft.AskableTTL()))
		}
		if held > 0 && req.Flags&wire.FlagLifeline != 0 {
			n.starvation.NoteLifeline(first.Owner)
		}
	}
	if hops(req) == 0 && n.raft.Sequencer() == nil { // during an election, do not decode every retry only to refuse it
		req.Reply(wire.AppendFailure(nil, n.raft.NotLeader()))
		return
	}
	// A waiting request has a separate memory budget, and must not be charged twice.
	if waiting && !affordable(req, req.Linger()) || first.Kind == fsm.Acquire && !affordable(req, req.Demote()) ||
		!affordable(req, req.Spend(count*commandMemory)) {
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
	if h.needsGuard(b) {
		n.life.Go(func() { h.serveGuarded(req, b) })
		return
	}
	if s := n.raft.Sequencer(); s != nil {
		h.proposeLease(req, b, s)
		return
	}
	if hops(req) == 0 {
		req.Reply(wire.AppendFailure(nil, n.raft.NotLeader()))
		return
	}
	n.life.Go(func() { h.passOn(req, b) })
}

// replyLease responds to a batch. A grant protects the connection from eviction, also
// before the first renewal.
func (h *handler) replyLease(req *wire.Request, b route.Batch, results []tenure.Result) {
	if b.Commands[0].Kind == fsm.Acquire {
		if i := slices.IndexFunc(results, func(r tenure.Result) bool { return r.Err == nil }); i >= 0 {
			h.node.port.Keep(h.conn, results[i].Grant.TTL)
		}
	}
	if req.Flags&wire.FlagBrief != 0 {
		req.Reply(wire.AppendBriefAnswer(nil, b.Commands, results))
		return
	}
	req.Reply(wire.AppendLeaseAnswer(nil, b.Commands, results))
}

// proposeLease answers a batch from this node's own log.
func (h *handler) proposeLease(req *wire.Request, b route.Batch, s *leader.Sequencer) {
	n := h.node
	if b.Check(n.raft.AskableTTL()) != nil {
		n.life.Go(func() { h.passOn(req, b) }) // the router answers the invalid ones
		return
	}
	ask := &leader.Request{Commands: b.Commands, Waits: b.Waits, Brief: req.Flags&wire.FlagBrief != 0}
	ask.Done = func(r *leader.Request) {
		defer r.Recycle()
		if r.AllRenewed {
			req.Reply(wire.AppendAllRenewed(nil))
			return
		}
		h.replyLease(req, b, r.Results)
	}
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

// passOn forwards a batch to the leader once. The caller decides whether to retry.
func (h *handler) passOn(req *wire.Request, b route.Batch) {
	ctx, cancel := h.node.life.Bound(req.Context())
	defer cancel()
	h.replyLease(req, b, h.node.raft.Router().Once(ctx, b))
}

func (n *Node) serveReadIndex(req *wire.Request) {
	s := n.raft.Sequencer()
	if s == nil {
		req.Reply(wire.AppendFailure(nil, n.raft.NotLeader()))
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
