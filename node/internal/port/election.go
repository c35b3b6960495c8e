package port

import (
	"errors"
	"slices"

	"github.com/hashicorp/raft"
)

// prepareVote adjusts a vote or pre-vote request before Raft sees it.
//
// hashicorp/raft rejects a candidate that is not a voter in the receiver's
// configuration. A receiver that missed the candidate's promotion cannot win
// with its shorter log either, so a connected majority would have no leader.
// Raft's safety does not depend on that check, and the library uses the ID for
// nothing else, so the request gets the ID of a voter that the receiver knows.
// Pre-voting still keeps a removed node from disturbing a leader.
func (t *Transport) prepareVote(command any) {
	var header *raft.RPCHeader
	switch req := command.(type) {
	case *raft.RequestVoteRequest:
		// Raft records its vote by address. Without the ID, two servers that use
		// one address in succession would share a vote.
		req.Addr = []byte(string(req.Addr) + peerMark + string(req.ID))
		header = &req.RPCHeader
	case *raft.RequestPreVoteRequest:
		header = &req.RPCHeader
	}
	if header != nil && t.config.AnyVoter != nil {
		header.ID = []byte(t.config.AnyVoter())
	}
}

var errWithheld = errors.New("not sent: the voters must commit these entries first")

// hasUncommittedRemoval reports whether req would send a server its own removal
// before that is committed. If the leader then failed, the server could have the
// longest log: it would neither start an election nor vote for anyone.
//
// Only entries of the leader's term count. A new leader may not know yet that
// older ones are committed, and a server that joined later needs them.
func hasUncommittedRemoval(req *raft.AppendEntriesRequest, server raft.ServerID) bool {
	return slices.ContainsFunc(req.Entries, func(entry *raft.Log) bool {
		if entry.Type != raft.LogConfiguration || entry.Term != req.Term || entry.Index <= req.LeaderCommitIndex {
			return false
		}
		return !slices.ContainsFunc(raft.DecodeConfiguration(entry.Data).Servers, func(s raft.Server) bool { return s.ID == server })
	})
}
