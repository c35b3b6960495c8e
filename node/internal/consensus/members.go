package consensus

import (
	"context"
	"errors"
	"slices"

	"github.com/hashicorp/raft"

	"example.com/tenure"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/identity"
)

// Members asks the leader for the confirmed list of members.
func (rf *Raft) Members(ctx context.Context, hops int) (members []tenure.Member, err error) {
	err = rf.AtLeader(ctx, hops, wire.OpMembers, nil, &members, func(ctx context.Context) error {
		members, _, err = rf.ConfirmedMembers(ctx)
		return err
	})
	return members, err
}

// ConfirmedMembers returns the members in this leader's configuration, once that configuration is
// known to be committed. The call only reads, so a failure has changed nothing.
func (rf *Raft) ConfirmedMembers(ctx context.Context) ([]tenure.Member, raft.Configuration, error) {
	c, err := rf.Confirmed(ctx, func() (raft.Configuration, error) {
		future := rf.instance.Load().GetConfiguration()
		return future.Configuration(), future.Error()
	})
	var notLeader *wire.NotLeader
	var unavailable *tenure.UnavailableError
	switch {
	case err == nil:
		return rf.Listed(c), c, nil
	case errors.As(err, &notLeader), errors.As(err, &unavailable):
		return nil, raft.Configuration{}, err
	}
	return nil, raft.Configuration{}, &tenure.UnavailableError{Reason: "the leader could not confirm the member list", Err: err}
}

// Confirmed calls read, and then commits an entry within the same leadership. That commit proves
// that this node was the leader during the read, and that the configuration is committed too. The
// sequencer must be loaded before the read: a commit in a later leadership would prove nothing,
// because another leader may have discarded an uncommitted configuration in between.
func (rf *Raft) Confirmed(ctx context.Context, read func() (raft.Configuration, error)) (raft.Configuration, error) {
	s := rf.sequencer.Load()
	if s == nil {
		return raft.Configuration{}, rf.NotLeader()
	}
	c, err := read()
	if err != nil {
		return raft.Configuration{}, err
	}
	_, err = s.ReadIndex(ctx)
	return c, err
}

// Listed converts a configuration to a list of members, with the results of this node's probes.
func (rf *Raft) Listed(c raft.Configuration) []tenure.Member {
	leader, _ := rf.Leader()
	members := make([]tenure.Member, len(c.Servers))
	for i, s := range c.Servers {
		id, incarnation := identity.SplitServerID(s.ID)
		m := &members[i]
		*m = tenure.Member{ID: id, Incarnation: incarnation, Addr: string(s.Address), Voter: s.Suffrage == raft.Voter, Leader: id == leader}
		if id == rf.cfg.ID {
			m.Reachable, m.Version = true, rf.cfg.Version
			continue
		}
		probes := rf.peers.Probes(id)
		m.Reachable = probes.Reachable
		m.Unprobed = probes.Unprobed()
		m.Version = probes.Version
		m.Behind = probes.Behind
	}
	return members
}

// Latest is the newest configuration that this node knows, committed or not.
func (rf *Raft) Latest() raft.Configuration {
	r := rf.instance.Load()
	if r == nil {
		return raft.Configuration{}
	}
	future := r.GetConfiguration()
	if future.Error() != nil {
		return raft.Configuration{}
	}
	return future.Configuration()
}

func (rf *Raft) isMember(server raft.ServerID) bool {
	return slices.ContainsFunc(rf.Latest().Servers, func(s raft.Server) bool { return s.ID == server })
}

func (rf *Raft) anyVoter() raft.ServerID {
	for _, s := range rf.Latest().Servers {
		if s.Suffrage == raft.Voter {
			return s.ID
		}
	}
	return ""
}

// withholds reports whether a server is a nonvoter and this leader has not
// committed an entry yet. Until then a former leader may still hold an interrupted
// promotion of that server, and need its vote. With a newer log the server would
// refuse that vote, although it cannot start an election itself.
func (rf *Raft) withholds(server raft.ServerID) bool {
	if s := rf.sequencer.Load(); s != nil && s.Established() {
		return false
	}
	return slices.ContainsFunc(rf.Latest().Servers, func(s raft.Server) bool { return s.ID == server && s.Suffrage != raft.Voter })
}

// Voters returns the number of voters in the newest configuration.
func (rf *Raft) Voters() (count int) {
	_, count = identity.Find(rf.Latest(), "")
	return count
}

// DropFormer frees the connections to former members. Raft must have started, and calls must
// not overlap.
func (rf *Raft) DropFormer() {
	rf.transport.DropFormer(rf.Latest().Servers)
	rf.conns.DropBroken()
}
