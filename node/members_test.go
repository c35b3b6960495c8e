package node_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node"
)

// What is asked on the leader itself is answered in the vocabulary, too. Here no
// entry confirms the members, so that nothing is begun.
func TestMembershipErrorsOnTheLeader(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t, 3)
		leader := c.leader()
		for _, n := range c.others(leader) {
			n.Close()
		}
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		for what, err := range map[string]error{
			"join":   leader.Join(ended, "n4", freeport.For(t), false),
			"remove": leader.Remove(ended, "n2"),
		} {
			var u *tenure.UnavailableError
			if !errors.As(err, &u) || u.MaybeApplied || !errors.Is(err, context.Canceled) {
				t.Errorf("%s: %v, want unavailable and not applied, because the call was cancelled", what, err)
			}
		}
	})
}

// A configuration that was read under one leadership is not confirmed by a
// later one, of the same node neither: what lies between is not known.
func TestMembersAreNotConfirmedByAnotherLeadership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newVirtualCluster(t, 3, nil)
		ctx := within(t, 60*time.Second)
		leader := c.leader()
		id, other := leader.Status().ID, c.others(leader)[0].Status().ID
		read := func() (raft.Configuration, error) { return raft.Configuration{}, nil }
		if _, err := leader.Confirmed(ctx, read); err != nil {
			t.Fatalf("under one leadership: %v", err)
		}
		_, err := leader.Confirmed(ctx, func() (raft.Configuration, error) {
			c.handOver(other)
			c.handOver(id)
			// The new leadership could confirm it: it commits an entry.
			if _, err := acquire(ctx, leader, "k", "o", "1", time.Minute, 0); err != nil || leader.Status().Role != tenure.RoleLeader {
				t.Fatalf("%s does not lead again: %v", id, err)
			}
			return read()
		})
		if err == nil {
			t.Error("a later leadership confirmed what was read before it")
		}
	})
}

// moves skips a test in which a member's address changes under the race detector:
// Raft exchanges its note of the member while another of its goroutines reads the id
// there, which stays the same.
func moves(t *testing.T) {
	t.Helper()
	if underRace {
		t.Skip("Raft itself has a data race here, a harmless one: node/internal/consensus/README.md")
	}
}

// A node that is started again with another address tells the cluster, leader
// or not, and takes part as before.
func TestNodeWithANewAddress(t *testing.T) {
	moves(t)
	t.Parallel()
	moved := map[string]string{}
	c := newClusterWith(t, 3, func(cfg *node.Config) {
		if addr := moved[cfg.ID]; addr != "" {
			cfg.Listen = addr
		}
	})
	ctx := within(t, 60*time.Second)
	for _, n := range []*node.Node{c.others(c.leader())[0], c.leader()} {
		id := n.Status().ID
		n.Close()
		moved[id] = freeport.For(t)
		n = c.open(id)
		for n.Status().Role != tenure.RoleFollower && n.Status().Role != tenure.RoleLeader || address(t, c.leader(), id) != moved[id] {
			if ctx.Err() != nil {
				t.Fatalf("%s is at %s, and the cluster says %s", id, moved[id], address(t, c.leader(), id))
			}
			time.Sleep(20 * time.Millisecond)
		}
		if len(voters(t, c.leader())) != 3 {
			t.Errorf("%s has lost its vote", id)
		}
		// It follows the log where it is now.
		if _, err := acquire(ctx, c.leader(), id, "o", "1", time.Minute, 0); err != nil {
			t.Fatal(err)
		}
		if v, err := n.Get(ctx, id); err != nil || v.Record.Owner != "o" {
			t.Errorf("%s answers %+v, %v", id, v, err)
		}
	}
	if len(moved) != 2 {
		t.Errorf("nodes that moved: %v, want two", moved)
	}
}

// Most nodes are started at other addresses at once: the configuration says
// nowhere where they are, and only a leader could change it. The one that stayed
// introduces them to each other, whether their old addresses refuse or say nothing.
func TestMajorityWithNewAddresses(t *testing.T) {
	longtest.Require(t)
	moves(t)
	t.Parallel()
	c := newCluster(t, 3)
	ctx := within(t, 60*time.Second)
	if _, err := acquire(ctx, c.leader(), "k", "o", "1", time.Minute, 0); err != nil {
		t.Fatal(err)
	}
	moved := make(map[string]string)
	for _, n := range c.others(c.nodes["n1"]) {
		moved[n.Status().ID] = freeport.For(t)
		n.Close()
	}
	silent, err := net.Listen("tcp", c.peers[1].Addr) // takes connections, and never answers
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	c.change = func(cfg *node.Config) { cfg.Listen = moved[cfg.ID] }
	for id := range moved {
		c.open(id)
	}
	for id, addr := range moved {
		awaitAddress(t, c, id, addr)
	}
	if v, err := c.leader().Get(ctx, "k"); err != nil || v.Record.Owner != "o" {
		t.Errorf("the cluster answers %+v, %v", v, err)
	}
}

// A node was removed while it was down. It is started at another address, and does not
// get back in by telling that.
func TestRemovedNodeTellsItsAddress(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t, 3)
		ctx := within(t, 60*time.Second)
		gone := c.others(c.leader())[0]
		cfg := c.config(gone.Status().ID)
		gone.Close()
		if err := c.leader().Remove(ctx, cfg.ID); err != nil {
			t.Fatal(err)
		}
		cfg.Listen = freeport.For(t)
		back := openNode(t, cfg)
		ask := &wire.Join{ID: cfg.ID, Incarnation: back.Status().Incarnation, Addr: back.Addr()}
		if err := c.leader().Admit(ctx, ask); !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), "was removed") {
			t.Errorf("got %v, want that it was removed", err)
		}
		<-back.Done()
		if !errors.Is(back.Err(), node.ErrRemoved) {
			t.Errorf("it stopped with %v", back.Err())
		}
		if got := c.leader().Status().Members; len(got) != 2 {
			t.Errorf("the members are %v", got)
		}
	})
}

// A node is back at its first address before it heard what became of the second:
// its own configuration still has the first.
func TestNodeThatIsBackAtItsAddress(t *testing.T) {
	moves(t)
	t.Parallel()
	addrs := map[string]string{}
	c := newClusterWith(t, 3, func(cfg *node.Config) {
		if addr := addrs[cfg.ID]; addr != "" {
			cfg.Listen = addr
		}
	})
	ctx := within(t, 60*time.Second)
	n := c.others(c.leader())[0]
	id, first := n.Status().ID, n.Addr()
	for _, addr := range []string{freeport.For(t), first} {
		n.Close()
		addrs[id] = addr
		n = c.open(id)
		awaitAddress(t, c, id, addr)
	}
	if err := n.WaitReady(ctx); err != nil {
		t.Error(err)
	}
	if len(voters(t, c.leader())) != 3 {
		t.Errorf("%s has lost its vote", id)
	}
}

// A cluster of one finds itself at its new address.
func TestOnlyNodeWithANewAddress(t *testing.T) {
	moves(t)
	t.Parallel()
	addr := ""
	c := newClusterWith(t, 1, func(cfg *node.Config) {
		if addr != "" {
			cfg.Listen = addr
		}
	})
	c.leader().Close()
	addr = freeport.For(t)
	c.open("n1")
	for ctx := within(t, 20*time.Second); address(t, c.leader(), "n1") != addr; time.Sleep(20 * time.Millisecond) {
		if ctx.Err() != nil {
			t.Fatalf("the node is at %s, and says %s", addr, address(t, c.leader(), "n1"))
		}
	}
}

// Two members change their addresses for each other's. The others are a majority.
func TestMembersThatSwapAddresses(t *testing.T) {
	moves(t)
	t.Parallel()
	c := newCluster(t, 5)
	two := c.others(c.leader())
	a, b := two[0].Status(), two[1].Status()
	at := map[string]string{a.ID: b.Addr, b.ID: a.Addr}
	two[0].Close()
	two[1].Close()
	c.change = func(cfg *node.Config) { cfg.Listen = at[cfg.ID] }
	c.open(a.ID)
	c.open(b.ID)
	for id, want := range at {
		awaitAddress(t, c, id, want)
	}
	for id := range at {
		if err := c.nodes[id].WaitReady(within(t, time.Minute)); err != nil {
			t.Error(err)
		}
	}
}

// awaitAddress waits until the cluster has a member at an address. It asks rarely,
// since each question is a log entry, and the more of them a leader failed to send
// to a node that was away, the longer it pauses before it tries again.
func awaitAddress(t *testing.T, c *cluster, id, want string) {
	t.Helper()
	for ctx := within(t, time.Minute); ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
		members, err := c.leader().Members(ctx)
		if err == nil && slices.ContainsFunc(members, func(m tenure.Member) bool { return m.ID == id && m.Addr == want }) {
			return
		}
	}
	t.Fatalf("%s is at %s, and the cluster does not know", id, want)
}

// address returns the address of a member.
func address(t *testing.T, n *node.Node, id string) string {
	t.Helper()
	for _, m := range members(t, n) {
		if m.ID == id {
			return m.Addr
		}
	}
	return ""
}

// One of three nodes is down. Without another one, nothing could be granted.
func TestRemovalKeepsTheQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newVirtualCluster(t, 3, nil)
		leader := c.leader()
		others := c.others(leader)
		others[0].Close()
		if err := leader.Remove(within(t, 3*time.Second), others[1].Status().ID); err == nil || !strings.Contains(err.Error(), "1 of the 2 other voters") {
			t.Errorf("removing one of the two that are up: %v", err)
		}
		if err := leader.Remove(within(t, 20*time.Second), others[0].Status().ID); err != nil {
			t.Errorf("removing the one that is down: %v", err)
		}
		if _, err := acquire(within(t, 20*time.Second), leader, "k", "o", "r", time.Minute, 0); err != nil {
			t.Error(err)
		}
	})
}

// Two nodes are removed at once, of four that vote and one of which is down. One of the
// removals would leave no quorum.
func TestRemovalsAtOnceKeepTheQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newVirtualCluster(t, 4, nil)
		leader := c.leader()
		others := c.others(leader)
		others[0].Close()
		var both sync.WaitGroup
		for _, n := range others[1:] {
			both.Go(func() { _ = leader.Remove(within(t, 5*time.Second), n.Status().ID) })
		}
		both.Wait()
		if _, err := acquire(within(t, 20*time.Second), leader, "k", "o", "r", time.Minute, 0); err != nil {
			t.Errorf("of %d members too few are up: %v", len(leader.Status().Members), err)
		}
	})
}

// Two of five voters lost their data, and their processes wait to be let in. They vote no more,
// so a third one can't be removed now.
func TestRemovalBesideEmptiedVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newVirtualCluster(t, 5, nil)
		l := c.leader()
		others := c.others(l)
		for _, n := range others[:2] {
			id := n.Status().ID
			n.Close()
			c.dirs[id] = t.TempDir()
			c.open(id)
		}
		if err := l.Remove(within(t, 3*time.Second), others[2].Status().ID); !errors.Is(err, tenure.ErrInvalid) {
			t.Errorf("a removal that would leave two of four: %v", err)
		}
		c.ready()
	})
}

// The disks of two of five voters hang: they vote no more, so a third one can't be removed now.
func TestRemovalBesideHungDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := make(map[string]*faultyDisk)
		c := newVirtualCluster(t, 5, func(cfg *node.Config) {
			disks[cfg.ID] = newFaultyDisk()
			cfg.Dir, cfg.Storage = "", disks[cfg.ID]
		})
		leader := c.leader()
		others := c.others(leader)
		free := make(chan struct{})
		t.Cleanup(func() { close(free) })
		for _, n := range others[:2] {
			disks[n.Status().ID].break_(func() error { <-free; return nil })
		}
		if _, err := acquire(within(t, 20*time.Second), leader, "a", "o", "1", time.Minute, 0); err != nil {
			t.Fatal(err)
		}
		for ctx := within(t, 20*time.Second); others[0].Ready() == nil || others[1].Ready() == nil; time.Sleep(5 * time.Millisecond) {
			if ctx.Err() != nil {
				t.Fatal("their disks hang, and they are ready")
			}
		}
		if err := leader.Remove(within(t, 5*time.Second), others[2].Status().ID); !errors.Is(err, tenure.ErrInvalid) {
			t.Errorf("a removal that would leave two of four: %v", err)
		}
	})
}
