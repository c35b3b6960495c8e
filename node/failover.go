package node

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/wire"
)

// When a process dies, its kernel closes its connections and refuses new ones.
// Followers that see both of their leader need not wait for a timeout. The rules
// that keep them from changing a leader that lives, or each other's:
//
//   - Connections alone say nothing, networks break them. The address must
//     refuse, twice in a row, which only a host without that listener does, or
//     a proxy in between: see Config.Proxied.
//   - The voters stand one after the other, in the order of their ids, each only
//     if nobody leads by then. Two at once would split the votes.
//   - No node that leads, or follows another leader, is made to stand.
//   - Neither is one that has voted since. Its candidate may still be waiting for a disk.

const (
	// refusalPause is the first pause between two dials; each is twice as long.
	// A dying process may close its listener after its connections, and later
	// still where it hardly gets a processor.
	refusalPause = 3 * time.Millisecond
	refusalTime  = 100 * time.Millisecond // for one dial
	// standPatience is how long Raft may take to notice that it is to stand.
	// The reasons may be gone after that.
	standPatience = 2 * time.Millisecond
)

// peerLeft hears that all connections of Raft's from the node at addr have ended.
func (n *Node) peerLeft(addr string) {
	id, leads := n.leader()
	if leads == "" || addr != leads || n.cfg.Proxied {
		return
	}
	select {
	case <-n.refused: // it was in another election
	default:
	}
	term := n.raft.Load().CurrentTerm()
	n.background.start(func() { n.succeed(id, addr, term) })
}

// refusedVote notes that this node has refused a vote in a term.
func (n *Node) refusedVote(term uint64) {
	n.refusedTerm.Store(term)
	select {
	case n.refused <- struct{}{}:
	default:
	}
}

// succeed stands for election in this node's turn if the leader's process, which
// was at addr, has ended.
func (n *Node) succeed(id, addr string, term uint64) {
	turn := n.turnAfter(id)
	if turn < 0 || n.unreachable() || !n.refuses(addr) {
		return
	}
	n.awaitTurn(turn)
	for n.ctx.Err() == nil && !n.guard.Stalled() {
		_, leads := n.leader()
		if n.raft.Load().State() != raft.Follower || leads != "" && leads != addr {
			return
		}
		if n.raft.Load().CurrentTerm() > max(term, n.refusedTerm.Load()) {
			return
		}
		if n.transport.Stand(standPatience) {
			n.log.Info("starting an election: the leader's process has exited", "leader", addr)
			return
		}
	}
}

// turnAfter returns how many voters stand before this one when the leader of that
// id has gone, or -1 if this node is no voter.
func (n *Node) turnAfter(leader string) int {
	var voters []raft.ServerID
	for _, s := range n.latest().Servers {
		if id, _ := splitServerID(s.ID); s.Suffrage == raft.Voter && id != leader {
			voters = append(voters, s.ID)
		}
	}
	slices.Sort(voters)
	return slices.Index(voters, n.identity().serverID())
}

// awaitTurn gives the voters that stand before this one the time to write down
// their term and vote and to collect the others'. Where this node has refused one
// its vote, whose log lacks what this one's has, little is left to wait for.
func (n *Node) awaitTurn(turn int) {
	if turn == 0 {
		return
	}
	patience := max(n.cfg.ElectionTimeout/4, min(n.timeouts().Slowest.Election(), n.cfg.longestElection()))
	select {
	case <-time.After(time.Duration(turn) * patience):
	case <-n.refused:
		pause(n.ctx, patience/4) // the others' votes may be enough
	case <-n.ctx.Done():
	}
}

// refuses reports whether nobody listens at the leader's address any more. It
// gives up once the leader is heard of, or the election timeout has passed.
func (n *Node) refuses(addr string) bool {
	began, refused := time.Now(), 0
	for wait := refusalPause; time.Since(began) < n.cfg.ElectionTimeout && !n.raft.Load().LastContact().After(began); wait *= 2 {
		ctx, cancel := context.WithTimeout(n.ctx, refusalTime)
		conn, err := n.cfg.Network.Dial(ctx, addr)
		cancel()
		switch {
		case err == nil:
			_ = conn.Close()
			refused = 0
		case !wire.IsRefused(err):
			return false
		default:
			refused++
			wait = refusalPause
		}
		if refused == 2 {
			return true
		}
		pause(n.ctx, wait)
	}
	return false
}
