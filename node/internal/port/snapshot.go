package port

import (
	"io"
	"strings"

	"github.com/hashicorp/raft"
)

// A snapshot from the leader replaces a follower's whole log. Raft can compare the snapshot's last
// entry only while that log is empty. Afterwards, it rejects every request that begins there: one
// that the leader repeats because the response was lost, or one of a new leader that replaces the
// follower's first entry. The leader then sends the snapshot again (hashicorp/raft#697), and the
// follower refuses it as outdated. Without the rules in this file, that would never end.

// A Position identifies a log entry.
type Position struct{ Index, Term uint64 }

// A snapshotOffer identifies a snapshot that a leader has sent.
type snapshotOffer struct{ leaderTerm, index uint64 }

// InstallSnapshot implements [raft.Transport].
func (t *Transport) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	if t.config.Silenced() {
		return ErrSilenced
	}
	if t.config.Resigned(req.Term) {
		return errResigned
	}
	done := t.config.Replicating(id, req.Term)
	// A failed dial has read none of the data. After any other failure, Raft opens the snapshot again.
	err := t.reach(id, req.Term, func() error { return t.NetworkTransport.InstallSnapshot(id, target, req, resp, data) })
	if err != nil && strings.Contains(err.Error(), outdated) {
		err = t.refusedAsOutdated(id, req, resp, err)
	}
	done(failure(err, resp.Success || resp.Term > req.Term))
	if err != nil {
		t.awaitHeartbeat(id, req.Term)
	}
	return err
}

// refusedAsOutdated turns a refusal into a success, so that Raft continues behind the snapshot. That
// is safe, because the follower has applied the snapshot's entries, and they are all committed. A
// second refusal of the same snapshot stays an error, or Raft would repeat it without a pause.
func (t *Transport) refusedAsOutdated(id raft.ServerID, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, refusal error) error {
	if t.config.SnapshotOutdated != nil {
		t.config.SnapshotOutdated()
	}
	offer := snapshotOffer{leaderTerm: req.Term, index: req.LastLogIndex}
	previous, _ := t.outdated.Swap(id, offer)
	if previous == offer {
		return refusal
	}
	*resp = raft.InstallSnapshotResponse{Term: req.Term, Success: true}
	return nil
}

// noteInstalled records where the log begins if Raft has just installed a snapshot.
func (t *Transport) noteInstalled(command any, response raft.RPCResponse) {
	if resp, ok := response.Response.(*raft.InstallSnapshotResponse); ok && resp.Success {
		req := command.(*raft.InstallSnapshotRequest)
		t.logBase = Position{Index: req.LastLogIndex, Term: req.LastLogTerm}
	}
}

// followsSnapshot reports whether a request's previous entry is the last one of the snapshot behind
// which this node's log begins. Raft may have failed to restore that snapshot at its start, so the
// entry must also be applied.
func (t *Transport) followsSnapshot(req *raft.AppendEntriesRequest) bool {
	if req.PrevLogEntry == 0 || t.logBase != (Position{Index: req.PrevLogEntry, Term: req.PrevLogTerm}) {
		return false
	}
	applied, _ := t.config.Applied()
	return applied >= req.PrevLogEntry
}
