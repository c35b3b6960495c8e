package port

import (
	"testing"
	"time"
)

// Raft's leader reads its last index before its commit index, so the second can be the higher one.
func TestFollowerCommitsOnlyToTheEndOfTheRequest(t *testing.T) {
	inCluster(t, 3, func(t *testing.T, c *cluster) {
		leader, follower := c.pair()
		leader.apply("committed")
		c.settle(1)
		shared := Position{Index: leader.raft.Load().LastIndex(), Term: leader.raft.Load().CurrentTerm()}
		for _, m := range c.others(follower) {
			m.stop()
		}
		if !c.appendTo(follower, leader.id, requestAfter(shared, shared.Term)) {
			t.Fatal("the former leader's entry was rejected")
		}

		next := requestAfter(shared, shared.Term+1)
		next.LeaderCommitIndex = shared.Index + 1
		withoutEntries := next
		withoutEntries.Entries = nil
		if !c.appendTo(follower, leader.id, withoutEntries) {
			t.Fatal("the request without entries was rejected")
		}
		time.Sleep(time.Second)
		if applied := follower.machine.len(); applied != 1 {
			t.Fatalf("the follower has applied %d entries, want only the committed one", applied)
		}
		next.LeaderCommitIndex += 100
		if !c.appendTo(follower, leader.id, next) {
			t.Fatal("the new leader's entry was rejected")
		}
		c.settle(2)
		if got := follower.heard.Load(); got != next.LeaderCommitIndex {
			t.Errorf("the follower has heard of commit %d, want %d: it would consider itself current", got, next.LeaderCommitIndex)
		}
	})
}
