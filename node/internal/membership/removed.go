package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"example.com/tenure"
	"example.com/tenure/internal/outcome"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/consensus"
	"example.com/tenure/node/internal/identity"
	"example.com/tenure/node/internal/lifetime"
	"example.com/tenure/node/internal/pace"
	"example.com/tenure/node/internal/peers"
)

// ErrRemoved stops a node that was removed from the cluster.
var ErrRemoved = errors.New("this node was removed from the cluster: to add it again, empty its data directory and start it with the address of a member to join")

// watchMembership stops this node once it finds that the node was removed. A node that has missed
// its removal would otherwise request votes forever.
func (m *Membership) watchMembership() {
	for m.life.Running() {
		m.life.Pause(lifetime.OnGrid(peers.ProbeInterval))
		if m.life.Running() && m.isRemoved() {
			_ = m.self.Change(func(i *identity.Identity) error { i.Removed = true; return nil })
			m.life.Fail(ErrRemoved)
			return
		}
	}
}

// isRemoved reports whether the cluster's member list lacks this node. It asks other nodes only
// while no leader contacts this one. Absence proves a removal, because a node starts Raft only
// after it has become a member (see join), and the leader confirms the list with a log entry.
func (m *Membership) isRemoved() bool {
	self := m.self.Get()
	if silence := m.raft.Silence(); silence >= 0 && silence < peers.ProbeInterval {
		return false
	}
	for _, addr := range m.admitters() { // The node may have been removed before it received any configuration.
		if members := m.membersAt(addr); len(members) > 0 {
			return !slices.ContainsFunc(members, func(o tenure.Member) bool { return o.ID == self.ID && o.Incarnation == self.Incarnation })
		}
	}
	return false
}

// membersAt returns the member list from the node at addr, or nil if the request fails or that node
// belongs to another cluster. It compares the cluster IDs itself, because the connection may have
// been opened before this node had a cluster.
func (m *Membership) membersAt(addr string) (members []tenure.Member) {
	ctx, cancel := context.WithTimeout(m.life.Context(), peers.ProbeInterval+pace.Longest(m.cfg.ElectionTimeout))
	defer cancel()
	if who, err := m.lookAt(ctx, addr); err == nil && who.ClusterID == m.self.Get().ClusterID {
		_ = m.conns.Ask(ctx, addr, wire.OpMembers, nil, &members)
	}
	return members
}

// Remove asks the leader to remove a member.
func (m *Membership) Remove(ctx context.Context, id string, hops int) error {
	if err := identity.ValidateID("id", id); err != nil {
		return err
	}
	return m.raft.AtLeader(ctx, hops, wire.OpRemove, id, nil, func(ctx context.Context) error {
		if _, _, err := m.raft.ConfirmedMembers(ctx); err != nil {
			return err
		}
		return m.raft.Alter(ctx, func(c raft.Configuration) (*consensus.Change, error) {
			server, voters := identity.Find(c, id)
			switch {
			case server.ID == "":
				return nil, &tenure.InvalidError{Field: "id", Value: fmt.Sprintf("%q", id),
					Bound: "the id of a member, of which there are " + strings.Join(identity.IDs(c), ", ")}
			case voters == 1 && server.Suffrage == raft.Voter:
				return nil, &tenure.InvalidError{Field: "id", Value: id, Bound: "a node other than the last voter"}
			}
			if server.Suffrage == raft.Voter {
				if _, err := m.askOthers(ctx, c, server.ID); err != nil {
					return nil, err
				}
			}
			if id == m.cfg.ID {
				return nil, m.resign(ctx)
			}
			return consensus.Remove(server.ID), nil
		})
	})
}

// resign transfers leadership so that the next leader can remove this node, and
// returns a [*wire.NotLeader] on success. A leader that appended its own removal
// and failed to commit it could neither start an election nor vote for a shorter log.
func (m *Membership) resign(ctx context.Context) error {
	if err := m.raft.Transfer(ctx, "", 0); err != nil && m.raft.Leads() {
		return &tenure.UnavailableError{Reason: "the leader must transfer leadership before it is removed: " + outcome.Reason(err)}
	}
	return m.raft.NotLeader()
}
