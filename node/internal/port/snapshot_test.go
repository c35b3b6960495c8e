package port

import (
	"bufio"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// appendTo sends a request to a member in the name of a leader, and reports whether Raft accepts it.
func (c *cluster) appendTo(m *member, leader string, req raft.AppendEntriesRequest) bool {
	c.t.Helper()
	nc := c.peer(leader, m.id)
	defer nc.Close()
	req.RPCHeader = header(leader)
	send(c.t, nc, rpcAppendEntries, &req)
	var resp raft.AppendEntriesResponse
	if refusal := answer(c.t, bufio.NewReader(nc), &resp); refusal != "" {
		c.t.Fatal(refusal)
	}
	return resp.Success
}

// A strandedFollower has received a snapshot, and then one entry that no other member has.
type strandedFollower struct {
	*member
	snapshot      Position
	former, other *member // its leader, which is stopped, and the third member
}

const strandedEntries = 20

func (c *cluster) strandFollower() strandedFollower {
	former := c.leader()
	others := c.others(former)
	f := strandedFollower{member: others[0], former: former, other: others[1]}
	f.stop()
	time.Sleep(time.Second) // The request that waits for its return must be empty.
	for range strandedEntries {
		former.apply("entry")
	}
	c.settle(strandedEntries)
	for _, m := range []*member{former, f.other} {
		if err := m.raft.Load().Snapshot().Error(); err != nil {
			c.t.Fatal(err)
		}
	}
	f.start()
	c.settle(strandedEntries)
	f.snapshot = Position{Index: f.raft.Load().LastIndex(), Term: former.raft.Load().CurrentTerm()}
	former.stop()
	if !c.appendTo(f.member, former.id, requestAfter(f.snapshot, f.snapshot.Term)) {
		c.t.Fatal("the entry after the snapshot was rejected")
	}
	return f
}

// requestAfter returns a request of the given term with one entry.
func requestAfter(previous Position, term uint64) raft.AppendEntriesRequest {
	return raft.AppendEntriesRequest{
		Term: term, PrevLogEntry: previous.Index, PrevLogTerm: previous.Term,
		Entries: []*raft.Log{entry(previous.Index+1, term, raft.LogCommand, "uncommitted")},
	}
}

// electWithout lets the other two members elect a leader and commit one entry.
func (f strandedFollower) electWithout() (leader *member, heal func()) {
	c := f.cluster
	c.net.Cut(f.id, f.other.id)
	c.net.Cut(f.id, f.former.id)
	f.former.start()
	leader = c.leader(f.member)
	leader.apply("next")
	return leader, func() {
		c.net.Heal(f.id, f.other.id)
		c.net.Heal(f.id, f.former.id)
	}
}

// The leader's only other voter is down, so it can commit nothing and take no newer snapshot.
func TestNothingInCommon(t *testing.T) {
	inCluster(t, 3, func(t *testing.T, c *cluster) {
		f := c.strandFollower()
		leader, heal := f.electWithout()
		for _, m := range c.others(leader) {
			if m != f.member {
				m.stop()
			}
		}
		heal()
		c.settle(strandedEntries + 1)
		if got := f.machine.entries[strandedEntries]; got != "next" {
			t.Errorf("the follower has applied %q", got)
		}
	})
}

// A follower of 0.12.0 does not remember where its snapshot ends, so it needs a newer one.
func TestNothingInCommonWithAnOlderFollower(t *testing.T) {
	inCluster(t, 3, func(t *testing.T, c *cluster) {
		f := c.strandFollower()
		f.stop()
		f.start() // without a LogBase
		leader, heal := f.electWithout()
		heal()
		c.settle(strandedEntries + 1)
		if leader.outdated.Load() == 0 {
			t.Error("inconclusive: the follower has refused no snapshot")
		}
	})
}

// Raft sends the next request without a pause after a success, so only the first refusal becomes one.
func TestRefusedSnapshotCountsOnce(t *testing.T) {
	inCluster(t, 1, func(t *testing.T, c *cluster) {
		leader := c.bareTransport("n2", TransportConfig{})
		c.bareTransport("n3", TransportConfig{Applied: func() (uint64, bool) { return 100, true }})
		for i, offer := range []struct {
			term, index uint64
			succeeds    bool
		}{{7, 90, true}, {7, 90, false}, {7, 90, false}, {7, 100, true}, {8, 100, true}, {8, 100, false}} {
			req := &raft.InstallSnapshotRequest{RPCHeader: header("n2"), Term: offer.term, LastLogIndex: offer.index, LastLogTerm: 7, Size: 4}
			var resp raft.InstallSnapshotResponse
			err := leader.InstallSnapshot(serverID("n3"), "", req, &resp, strings.NewReader("data"))
			if (err == nil) != offer.succeeds || resp.Success != offer.succeeds {
				t.Errorf("offer %d, %+v: got %+v, %v", i, offer, resp, err)
			}
		}
	})
}

func TestComparisonIsOmittedOnlyAtTheSnapshot(t *testing.T) {
	inCluster(t, 3, func(t *testing.T, c *cluster) {
		f := c.strandFollower()
		f.other.stop()
		at, term := f.snapshot, f.snapshot.Term+1
		for name, previous := range map[string]Position{
			"another term at the snapshot": {at.Index, term},
			"an applied entry before it":   {at.Index - 1, at.Term},
			"another term behind it":       {at.Index + 1, term},
			"a missing entry":              {at.Index + 2, at.Term},
		} {
			if c.appendTo(f.member, f.other.id, requestAfter(previous, term)) {
				t.Errorf("%s: the request was accepted", name)
			}
		}
		if !c.appendTo(f.member, f.other.id, requestAfter(at, term)) {
			t.Error("the request that follows the snapshot was rejected")
		}
		var stored raft.Log
		err := f.logs.GetLog(at.Index+1, &stored)
		if err != nil || stored.Term != term {
			t.Errorf("the entry after the snapshot has term %d (%v), want %d", stored.Term, err, term)
		}
	})
}
