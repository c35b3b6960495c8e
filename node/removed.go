package node

import (
	"context"
	"slices"

	"example.com/tenure"
	"example.com/tenure/internal/wire"
)

// watchMembership finds out that this node was removed while it could not hear
// of it, and stops it: else it would ask for votes for ever.
func (n *Node) watchMembership() {
	for n.ctx.Err() == nil {
		pause(n.ctx, compareInterval)
		if n.ctx.Err() == nil && n.isRemoved() {
			_ = n.changeIdentity(func(i *identity) error { i.Removed = true; return nil })
			n.fail(ErrRemoved)
			return
		}
	}
}

// isRemoved asks the others, while this node hears of no leader, whether they
// still count it as a member. It was one, since it takes part (see join), and their list
// is one that the leader's log confirmed.
func (n *Node) isRemoved() bool {
	self := n.identity()
	if silence := n.silence(); silence >= 0 && silence < compareInterval {
		return false
	}
	for _, addr := range n.admitters() { // it may have been removed before it heard of any member
		if members := n.membersAt(addr); len(members) > 0 {
			return !slices.ContainsFunc(members, func(m tenure.Member) bool { return m.ID == self.ID && m.Incarnation == self.Incarnation })
		}
	}
	return false
}

// membersAt asks the node at an address for the members. One of another cluster has no
// say: the connection may be older than this node's own.
func (n *Node) membersAt(addr string) (members []tenure.Member) {
	ctx, cancel := context.WithTimeout(n.ctx, compareInterval)
	defer cancel()
	if who, err := n.lookAt(ctx, addr); err == nil && who.ClusterID == n.identity().ClusterID {
		_ = n.conns.Ask(ctx, addr, wire.OpMembers, nil, &members)
	}
	return members
}
