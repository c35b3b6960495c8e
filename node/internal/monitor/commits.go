package monitor

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/consensus"
	"example.com/tenure/node/internal/identity"
	"example.com/tenure/node/internal/lifetime"
)

// Heartbeats are small, and need no disk. They can succeed while every request with entries fails,
// for example behind a wrong MTU or a proxy that limits sizes. Raft then keeps a leader that
// commits nothing. This check looks only at that symptom, so it does not depend on the cause.

// minCommitPatience is the shortest time for which a leader waits for a commit before it resigns.
// It exceeds the deadline of a small request, and leaves holders time to renew at the next leader.
const minCommitPatience = 2 * time.Second

var errNotArriving = errors.New("the data that this node has sent does not arrive")

// A followerState is what a leader knows about a follower's ability to take entries.
type followerState int

const (
	absent  followerState = iota // it is down, cut off or busy with its disk
	working                      // it takes entries, however slowly
	stuck                        // it responds, and has made no progress for the leader's patience
)

// A commitWatch is the state of watchCommits.
type commitWatch struct {
	*Monitor
	// waiting is Raft's status when this leader was first seen waiting for its next commit.
	waiting      consensus.Status
	waitingSince time.Time
	warned       map[raft.ServerID]bool // followers whose failure is in the log
	resignedTerm uint64
}

// watchCommits logs the followers that take no entries, and resigns if they keep this leader from
// committing. It runs until the node stops.
func (m *Monitor) watchCommits() {
	w := commitWatch{Monitor: m}
	for m.Life.Running() {
		m.Life.Pause(lifetime.OnGrid(lifetime.Grid))
		if status := m.Raft.Status(); status.State == raft.Leader && status.Term != w.resignedTerm {
			w.check(status)
		}
	}
}

func (w *commitWatch) check(status consensus.Status) {
	patience := max(minCommitPatience, 4*w.Raft.Timeouts().Election)
	servers := w.Raft.Latest().Servers
	states := make([]followerState, len(servers))
	var examined sync.WaitGroup
	for i, s := range servers {
		examined.Go(func() { states[i] = w.examine(s, status.Term, patience) })
	}
	examined.Wait()
	waited := w.waitedForCommit(w.Raft.Status())
	var voters, responding int
	var failing []string // the stuck voters
	warned := make(map[raft.ServerID]bool)
	for i, s := range servers {
		replication := w.Peers.Get(s.ID).Replication
		id, _ := identity.SplitServerID(s.ID)
		warned[s.ID] = states[i] == stuck || w.warned[s.ID] && replication.Term == status.Term
		if states[i] == stuck && !replication.Aborted {
			w.abort(s.ID)
		}
		if warned[s.ID] && !w.warned[s.ID] && w.SlowLeader() == "" {
			w.Log.Warn("a follower responds to heartbeats but does not take log entries: check the MTU, firewalls and proxies between the nodes, and the follower's log",
				"peer", id, "addr", string(s.Address), "received_bytes", replication.Received, "error", cmp.Or(replication.Err, errNotArriving))
		}
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if states[i] != absent {
			responding++
		}
		if states[i] == stuck {
			failing = append(failing, id)
		}
	}
	w.warned = warned
	if waited >= patience && shouldResign(voters, responding, len(failing)) {
		w.Log.Warn("giving up the leadership because log entries do not reach a majority of the voters",
			"peers", strings.Join(failing, ","), "waited", waited.Round(time.Millisecond), "term", status.Term)
		w.resignedTerm = status.Term
		w.Raft.Resign(status.Term)
	}
}

// abort ends a stuck follower's large request. One lost message would otherwise cost that request's
// whole deadline, which can be minutes. Further attempts keep their deadline, which limits the traffic.
func (m *Monitor) abort(server raft.ServerID) {
	aborted := m.Raft.Abort(server)
	if aborted {
		m.Peers.Aborted(server)
	}
}

// examine returns a follower's state. If a request to it is overdue, examine asks the follower how
// much has arrived, and keeps a request that advances from timing out.
func (m *Monitor) examine(s raft.Server, term uint64, patience time.Duration) followerState {
	silence := 2 * m.Raft.Timeouts().Election
	peer := m.Peers.Get(s.ID)
	overdue := peer.Replication.Term == term && time.Since(peer.Replication.Since) > lifetime.Grid/2
	up := peer.Reachable || time.Since(peer.FollowedAt) < silence
	var theirs State
	if overdue && up {
		ctx, cancel := context.WithTimeout(m.Life.Context(), silence)
		defer cancel()
		_ = m.Conns.Ask(ctx, string(s.Address), wire.OpState, 0, &theirs) // the progress is then unknown, as with an older release
	}
	if theirs.Receiving != nil && *theirs.Receiving > 0 {
		m.Peers.Followed(s.ID) // it responds to no heartbeat while it waits for a snapshot's data
	}
	if theirs.Receiving != nil && m.Peers.Receiving(s.ID, *theirs.Receiving) {
		m.Raft.Extend(s.ID, 2*patience)
	}
	peer = m.Peers.Get(s.ID)
	switch r := peer.Replication; {
	case time.Since(peer.FollowedAt) >= silence:
		m.Peers.Absent(s.ID)
		return absent
	case r.Term != term || time.Since(r.Since) < patience:
		return working
	case r.Err == nil && (!r.Sending || theirs.Receiving == nil):
		return working // Raft pauses, or the progress is unknown, so only a failure counts
	}
	return stuck
}

// waitedForCommit returns how long this leader has had an uncommitted entry without any commit.
func (w *commitWatch) waitedForCommit(status consensus.Status) time.Duration {
	if status.LastIndex <= status.CommitIndex {
		return 0
	}
	if status.Term != w.waiting.Term || status.CommitIndex != w.waiting.CommitIndex {
		w.waiting = status
		w.waitingSince = time.Now()
	}
	return time.Since(w.waitingSince)
}

// shouldResign decides for a leader that has not committed for a while. responding counts the
// other voters that respond to it, and failing those of them that do not take its entries. A
// voter that is merely slow does not fail, and the leader stays if such voters can still complete
// a majority. It also stays if the others are too few to replace it.
func shouldResign(voters, responding, failing int) bool {
	quorum := voters/2 + 1
	return 1+responding-failing < quorum && responding >= quorum
}
