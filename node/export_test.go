package node

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure"
	"example.com/tenure/internal/bootstrap"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/consensus"
)

// Confirmed is confirmed, for tests with whole clusters.
func (n *Node) Confirmed(ctx context.Context, read func() (raft.Configuration, error)) (raft.Configuration, error) {
	return n.raft.Confirmed(ctx, read)
}

// Alter makes a change of the members, as the leader does.
func (n *Node) Alter(ctx context.Context, change func(raft.Configuration) (*consensus.Change, error)) error {
	return n.raft.Alter(ctx, change)
}

// Admit is join, as another node asks for it.
func (n *Node) Admit(ctx context.Context, ask *wire.Join) error {
	return n.membership.Join(ctx, ask, 1)
}

// EpochBase is epochBase.
var EpochBase = bootstrap.EpochBase

// ListFor is how a node answers a client that lists, maybe with pages of several nodes.
func (n *Node) ListFor(ctx context.Context, l tenure.Listing) (tenure.Page, error) {
	return n.listFor(ctx, l)
}

// OccupyListings takes all turns of clients' listings until release is called.
func (n *Node) OccupyListings() (release func()) {
	for range cap(n.listings) {
		n.listings <- struct{}{}
	}
	return func() {
		for range cap(n.listings) {
			<-n.listings
		}
	}
}

// ElectionTimeout returns the election timeout that Raft currently uses.
func (n *Node) ElectionTimeout() time.Duration {
	t := n.raft.Timeouts()
	return max(t.Election, t.Contact)
}
