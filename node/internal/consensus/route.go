package consensus

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/leader"
	"example.com/tenure/internal/route"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/identity"
)

// Endpoint returns the node's own sequencer while the node leads, and otherwise a connection to the
// leader.
func (rf *Raft) Endpoint(ctx context.Context) (route.Endpoint, error) {
	if s := rf.sequencer.Load(); s != nil {
		return local{s}, nil
	}
	conn, err := rf.leaderConn(ctx)
	if err != nil {
		return nil, err
	}
	return route.Remote{Conn: conn, Flags: wire.FlagForwarded}, nil
}

// leaderConn returns a connection to the leader that this node knows. After an error, no request
// has been sent.
func (rf *Raft) leaderConn(ctx context.Context) (*wire.Conn, error) {
	id, addr := rf.Leader()
	switch {
	case rf.life.Err() != nil:
		return nil, &tenure.UnavailableError{Reason: "this node has stopped", Err: rf.life.Err()}
	case addr == "":
		return nil, &tenure.UnavailableError{Reason: "no leader is known"}
	case id == rf.cfg.ID:
		return nil, &tenure.UnavailableError{Reason: "this node was elected and does not lead yet"}
	}
	if rf.peers.Probes(id).FailsProbes() { // Stop waiting early, so that the caller can try a relay. The dial continues.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, rf.cfg.ElectionTimeout)
		defer cancel()
	}
	conn, _, err := rf.conns.Get(ctx, addr)
	if err != nil {
		return nil, &tenure.UnavailableError{Reason: "the leader " + id + " at " + addr + " can't be reached", Err: err}
	}
	return conn, nil
}

// Leader returns the leader's ID and address. Both are empty if no leader is known.
func (rf *Raft) Leader() (id, addr string) {
	r := rf.instance.Load()
	if r == nil {
		return "", ""
	}
	at, server := r.LeaderWithID()
	id, _ = identity.SplitServerID(server)
	return id, string(at)
}

// local is the endpoint of a leader in this process.
type local struct{ sequencer *leader.Sequencer }

func (l local) Lease(ctx context.Context, b route.Batch) []tenure.Result {
	results, err := l.sequencer.Do(ctx, &leader.Request{Commands: b.Commands, Waits: b.Waits})
	if results == nil {
		return b.Fail(err)
	}
	return results
}

// AsUnavailable converts err to a [*tenure.UnavailableError], unless it is nil or already one of
// package tenure's errors. The result says "not applied" only if that is certain.
func AsUnavailable(err error) error {
	var unavailable *tenure.UnavailableError
	known := errors.Is(err, raft.ErrNotLeader) || errors.Is(err, raft.ErrEnqueueTimeout) || errors.Is(err, raft.ErrLeadershipTransferInProgress)
	if known && !errors.As(err, &unavailable) {
		return &tenure.UnavailableError{Reason: "the node did not accept the request", Err: err}
	}
	return route.Unavailable(err)
}

// AtLeader runs f if this node leads. Otherwise it forwards the operation op to the leader, and
// waits for a leader until ctx is cancelled. If hops is 0, it returns a [*wire.NotLeader] instead
// of forwarding. All other errors are those of package tenure.
func (rf *Raft) AtLeader(ctx context.Context, hops int, op byte, ask, answer any, f func(context.Context) error) error {
	ctx, cancel := rf.life.Bound(ctx)
	defer cancel()
	for attempt := 0; ; attempt++ {
		asked, err := true, error(nil)
		if rf.sequencer.Load() != nil {
			err = f(ctx)
		} else if hops == 0 {
			return rf.NotLeader()
		} else if conn, unreachable := rf.leaderConn(ctx); unreachable != nil {
			asked, err = false, unreachable
		} else {
			err = conn.Ask(ctx, op, wire.FlagForwarded, ask, answer)
		}
		if errors.Is(err, raft.ErrLeadershipTransferInProgress) {
			err = rf.NotLeader() // This node is about to lose the leadership.
		}
		var notLeader *wire.NotLeader
		switch {
		case asked && !errors.As(err, &notLeader):
			return AsUnavailable(err)
		case hops == 0:
			return err
		}
		if ended := rf.router.BackOff(ctx, attempt); ended != nil {
			return &tenure.UnavailableError{Reason: err.Error(), Err: ended}
		}
	}
}

// NotLeader returns the error for a request that needs the leader. It names the leader, if one is
// known.
func (rf *Raft) NotLeader() *wire.NotLeader {
	id, addr := rf.Leader()
	return &wire.NotLeader{LeaderID: id, LeaderAddr: addr}
}

// ApplySettings commits the cluster's settings. Only the leader can do so.
func (rf *Raft) ApplySettings(ctx context.Context, settings fsm.Settings) error {
	s := rf.sequencer.Load()
	if s == nil {
		return rf.NotLeader()
	}
	b := route.Batch{Commands: []fsm.Command{{Kind: fsm.Cluster, Settings: settings}}}
	return local{s}.Lease(ctx, b)[0].Err
}

// LargestTTL returns the cluster's largest TTL in this node's state, or [tenure.MaxTTL] if the
// state has none yet.
func (rf *Raft) LargestTTL() time.Duration {
	if _, largest := rf.machine.Cluster(); largest > 0 {
		return largest
	}
	return tenure.MaxTTL
}

// AskableTTL returns the TTL above which this node may refuse a request. Only an established leader
// uses the cluster's largest TTL, because another node may not have applied an entry that raises
// it.
func (rf *Raft) AskableTTL() time.Duration {
	if s := rf.sequencer.Load(); s != nil && s.Established() {
		return rf.LargestTTL()
	}
	return tenure.MaxTTL
}
