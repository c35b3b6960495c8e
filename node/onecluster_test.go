package node_test

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/node"
)

// What tries to make a second cluster: from one list, while members of the first live on,
// from lists that differ, and from a copied folder.

// A node that lists itself alone would bootstrap a second cluster whenever it lost its
// data, whatever the others know. So it lets nobody in, and a member does not start with
// such a list.
func TestAloneOnItsList(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t, 1)
		alone := c.peers
		for _, nonvoter := range []bool{false, true} {
			joiner := openNode(t, node.Config{ID: "n2", Listen: freeport.For(t), Join: alone[0].Addr, Storage: node.MemoryStorage(), Nonvoter: nonvoter})
			err := c.leader().Join(within(t, 20*time.Second), "n2", joiner.Addr(), nonvoter)
			if !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), "peers n1 alone") {
				t.Errorf("a node joins one that lists itself alone: %v", err)
			}
			joiner.Close()
		}
		other := newCluster(t, 2)
		unready := node.Config{ID: "n4", Listen: freeport.For(t), Storage: node.MemoryStorage(), ElectionTimeout: 10 * time.Second}
		unready.Peers = []node.Peer{{ID: "n4", Addr: unready.Listen}}
		openNode(t, unready)
		if err := letIn(within(t, 20*time.Second), other, "n4", unready.Listen); !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), "peers n4 alone") {
			t.Errorf("one that lists itself alone is let in: %v", err)
		}
		c.close()
		c.peers, c.dirs["n2"] = append(c.peers, node.Peer{ID: "n2", Addr: freeport.For(t)}), t.TempDir()
		c.open("n1")
		c.open("n2")
		awaitVoters(t, c, 2)
		c.nodes["n1"].Close()
		c.peers = alone
		if n, err := node.Open(t.Context(), c.config("n1")); !errors.Is(err, tenure.ErrInvalid) {
			t.Errorf("one of two starts with a list of itself alone: %v", err)
			n.Close()
		}
	})
}

// A cluster that began with one node has grown, and that node was removed, and loses its
// data. It is started with the flags that it had, and bootstraps no second cluster,
// whether or not the others can reach it.
func TestEmptiedFirstMemberOfAGrownCluster(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newGrowing(t)
		c.open("n2")
		c.nodes["n3"] = openNode(t, node.Config{ID: "n3", Listen: freeport.For(t), Join: c.peers[1].Addr, Storage: node.MemoryStorage()})
		awaitVoters(t, c, 3)
		c.ready()
		want := c.nodes["n2"].Status().ClusterID
		remove(t, "n1", c.nodes["n2"])
		if t.Failed() {
			return
		}
		<-c.nodes["n1"].Done()
		c.nodes["n1"].Close()
		c.dirs["n1"] = t.TempDir()
		emptied := c.open("n1")
		if err := emptied.WaitReady(within(t, 30*time.Second)); err != nil {
			t.Error(err)
		}
		if got := emptied.Status().ClusterID; got != want {
			t.Errorf("the emptied node is in cluster %q, beside %s", got, want)
		}
	})
}

// sameCluster fails the test if a node is in another cluster than that. It may be in none.
func sameCluster(t *testing.T, want string, nodes ...*node.Node) {
	t.Helper()
	for _, n := range nodes {
		if got := n.Status().ClusterID; got != want && got != "" {
			t.Errorf("%s is in cluster %s, beside %s", n.Status().ID, got, want)
		}
	}
}

// grow adds three nodes to a cluster that are on no list.
func (c *cluster) grow(storage func(id string) node.Storage) {
	c.t.Helper()
	voting := len(voters(c.t, c.leader()))
	for _, id := range []string{"n3", "n4", "n5"} {
		c.nodes[id] = openNode(c.t, node.Config{ID: id, Listen: freeport.For(c.t), Join: c.peers[0].Addr, Storage: storage(id), ElectionTimeout: 200 * time.Millisecond, Logger: testLogger()})
	}
	awaitVoters(c.t, c, voting+3)
}

// emptyRemoved removes a node by way of another one, and empties its folder.
func (c *cluster) emptyRemoved(id string, by *node.Node) {
	c.t.Helper()
	remove(c.t, id, by)
	<-c.nodes[id].Done()
	c.nodes[id].Close()
	delete(c.nodes, id)
	c.dirs[id] = c.t.TempDir()
}

// A listed node became a member and was killed before it heard of it. The other one on the
// list is removed and emptied, and both start with the flags that they had.
func TestMemberThatWasNotTold(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newGrowing(t)
		want := c.leader().Status().ClusterID
		c.grow(func(string) node.Storage { return node.MemoryStorage() })
		disk := node.MemoryStorage()
		n2 := c.config("n2")
		n2.Dir, n2.Storage = "", deaf(disk)
		killed := openNode(t, n2)
		for ctx := within(t, 20*time.Second); len(members(t, c.nodes["n3"])) < 5 && ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		}
		killed.Close()
		c.emptyRemoved("n1", c.nodes["n3"])
		n2.Storage = disk
		again := []*node.Node{c.open("n1"), openNode(t, n2)}
		for _, n := range again {
			if err := n.WaitReady(within(t, 30*time.Second)); err != nil {
				t.Errorf("%s: %v", n.Status().ID, err)
			}
		}
		sameCluster(t, want, again...)
	})
}

// A listed node lost its data. The leader dies when it has removed its former self, and
// has not let the new one in, which is killed at that moment. Then the other one on the
// list is removed and emptied, and both start with the flags that they had.
func TestExchangeThatWasCut(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t, 2)
		want := c.leader().Status().ClusterID
		var left atomic.Int32 // changes of the members until n3 dies
		died := make(chan struct{})
		c.grow(func(id string) node.Storage {
			if id != "n3" {
				return node.MemoryStorage()
			}
			return memberLog{node.MemoryStorage(), func() error {
				if left.Load() == 0 || left.Add(-1) > 0 {
					return nil
				}
				close(died)
				return errors.New("killed")
			}}
		})
		c.nodes["n2"].Close()
		time.Sleep(5500 * time.Millisecond) // until it counts as lost: the first who asks lets it in
		for ctx := within(t, 20*time.Second); c.leader() != c.nodes["n3"] && ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			_ = c.leader().Transfer(ctx, "n3")
		}
		left.Store(2)
		c.dirs["n2"] = t.TempDir()
		n2 := c.open("n2")
		select {
		case <-died:
		case <-time.After(40 * time.Second):
			longtest.Missed(t, "n3 was not the leader when n2 was replaced")
		}
		n2.Close()
		delete(c.nodes, "n2")
		c.emptyRemoved("n1", c.nodes["n4"])
		again := []*node.Node{c.open("n1"), c.open("n2")}
		time.Sleep(5 * time.Second) // in which they would bootstrap
		sameCluster(t, want, again...)
	})
}

// Only the first of three heard that their cluster stands. The others are started again,
// with its address to join in place of the list.
func TestFirstMembersThatJoin(t *testing.T) {
	t.Parallel()
	c := unstarted(t, 3)
	disks := map[string]node.Storage{"n2": node.MemoryStorage(), "n3": node.MemoryStorage()}
	c.change = func(cfg *node.Config) {
		if d := disks[cfg.ID]; d != nil {
			cfg.Dir, cfg.Storage = "", deaf(d)
		}
	}
	for _, p := range c.peers {
		c.open(p.ID)
	}
	for id := range disks {
		<-c.nodes[id].Done()
		c.nodes[id].Close()
	}
	c.change = func(cfg *node.Config) {
		if d := disks[cfg.ID]; d != nil {
			cfg.Dir, cfg.Storage, cfg.Peers, cfg.Join = "", d, nil, c.peers[0].Addr
		}
	}
	c.open("n2")
	c.open("n3")
	c.ready()
}

// Listed nodes are started with lists that differ. One cluster comes of it, or none, and what
// nodes wait for says what to do.
func TestBootstrapWithListsThatDiffer(t *testing.T) {
	for name, c := range map[string]struct {
		lists   [3][]int // of n1, n2 and n3: the places of whom they list
		members int      // of the one cluster
		says    string   // one that is in none
	}{
		"n3 lacks itself":       {lists: [3][]int{{0, 1, 2}, {0, 1, 2}, {0, 1}}, says: "give all nodes the same list"},
		"each lists its next":   {lists: [3][]int{{0, 1}, {1, 2}, {2, 0}}, says: "give all nodes the same list"},
		"n1 lists itself alone": {lists: [3][]int{{0}, {0, 1, 2}, {0, 1, 2}}, members: 1, says: "start n1 with such a list"},
		"only n3 lists itself":  {lists: [3][]int{{0, 1}, {0, 1}, {0, 1, 2}}, members: 3},
		"only n1 lists itself":  {lists: [3][]int{{0, 1, 2}, {1, 2}, {1, 2}}, members: 3},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				w := unstarted(t, 3)
				for i, p := range w.peers {
					cfg := w.config(p.ID)
					cfg.Peers = nil
					for _, place := range c.lists[i] {
						cfg.Peers = append(cfg.Peers, w.peers[place])
					}
					w.nodes[p.ID] = openNode(t, cfg)
				}
				if c.members < 3 {
					time.Sleep(2 * time.Second) // in which they would bootstrap
				}
				var clusters, waits []string // of those that are in one, and of the others
				settled := func() bool {
					clusters, waits = nil, nil
					for _, n := range w.nodes {
						if s := n.Status(); s.ClusterID != "" {
							clusters = append(clusters, s.ClusterID)
						} else {
							waits = append(waits, s.WaitsFor)
						}
					}
					return len(clusters) == c.members && strings.Contains(strings.Join(waits, "\n"), c.says)
				}
				for ctx := within(t, 20*time.Second); !settled(); time.Sleep(20 * time.Millisecond) {
					if ctx.Err() != nil {
						t.Fatalf("%d nodes are in a cluster, want %d; the others wait for %q, want %q in it", len(clusters), c.members, waits, c.says)
					}
				}
				if len(slices.Compact(clusters)) > 1 {
					t.Errorf("the nodes are in clusters %v", clusters)
				}
			})
		})
	}
}

// A copy of a listed node's folder is started beside it while the cluster is bootstrapped.
func TestBootstrapBesideACopiedFolder(t *testing.T) {
	t.Parallel()
	c := unstarted(t, 3)
	c.open("n1").Close()
	copied := c.config("n1")
	copied.Dir, copied.Listen = t.TempDir(), freeport.For(t)
	if err := os.CopyFS(copied.Dir, os.DirFS(c.dirs["n1"])); err != nil {
		t.Fatal(err)
	}
	twin := openNode(t, copied)
	for _, p := range c.peers {
		c.open(p.ID)
	}
	c.ready()
	select {
	case <-twin.Done():
	case <-time.After(20 * time.Second):
	}
	if err := twin.Err(); err == nil || !strings.Contains(err.Error(), "copy of this node's data directory") {
		t.Errorf("the copy: %v; it is %+v", err, twin.Status())
	}
	sameCluster(t, c.nodes["n1"].Status().ClusterID, c.nodes["n2"], c.nodes["n3"])
}

// A first member died after its promise, and never heard of the cluster that came of it. That
// has grown since, and the others on the list were removed and emptied. All three start with the
// flags that they had.
func TestMemberThatOnlyPromised(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := unstarted(t, 3)
		disk := node.MemoryStorage()
		dies := true
		c.change = func(cfg *node.Config) {
			if cfg.ID == "n3" {
				cfg.Dir, cfg.Storage = "", disk
				if dies {
					cfg.Storage = notingDisk{disk, `"cluster`, killed} // it accepts none
				}
			}
		}
		for _, p := range c.peers {
			c.open(p.ID)
		}
		<-c.nodes["n3"].Done()
		c.nodes["n3"].Close()
		delete(c.nodes, "n3")
		c.ready()
		want := c.leader().Status().ClusterID
		for _, id := range []string{"n4", "n5"} {
			c.nodes[id] = openNode(t, node.Config{ID: id, Listen: freeport.For(t), Join: c.peers[0].Addr, Storage: node.MemoryStorage(), ElectionTimeout: 200 * time.Millisecond, Logger: testLogger()})
		}
		awaitVoters(t, c, 5)
		c.emptyRemoved("n1", c.nodes["n4"])
		c.emptyRemoved("n2", c.nodes["n4"])
		dies = false
		again := []*node.Node{c.open("n1"), c.open("n2"), c.open("n3")}
		for _, n := range again {
			if err := n.WaitReady(within(t, 40*time.Second)); err != nil {
				t.Errorf("%s: %v", n.Status().ID, err)
			}
		}
		sameCluster(t, want, again...)
	})
}

// An outage loses what goes to some addresses, as if their hosts were off: a dial hangs until
// it is over, and fails then.
type outage struct {
	node.Network
	hosts []string
	began atomic.Bool
	over  chan struct{}
}

// Dial implements [node.Network].
func (o *outage) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if !o.began.Load() || !slices.Contains(o.hosts, addr) {
		return o.Network.Dial(ctx, addr)
	}
	select {
	case <-o.over:
		o.began.Store(false)
	case <-ctx.Done():
	}
	return nil, errors.New("the host is off")
}

// A cluster was bootstrapped from a list of two and has grown to five. The hosts of the two go
// down, and come back with empty disks. What others had sent there just before still hangs then.
func TestListedHostsComeBackEmpty(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		const timeout = time.Second
		const hangs = 5 * timeout / 2 // as long as a call of Raft may, and the pause behind it
		c := newClusterWith(t, 2, func(cfg *node.Config) { cfg.ElectionTimeout = timeout })
		o := &outage{Network: loopback(t), hosts: []string{c.peers[0].Addr, c.peers[1].Addr}, over: make(chan struct{})}
		var joined []*node.Node
		for _, id := range []string{"n3", "n4", "n5"} {
			joined = append(joined, openNode(t, node.Config{ID: id, Listen: freeport.For(t), Join: c.peers[0].Addr, Storage: node.MemoryStorage(),
				ElectionTimeout: timeout, Network: o, Logger: testLogger()}))
		}
		awaitVoters(t, c, 5)
		o.began.Store(true)
		for _, p := range c.peers {
			c.nodes[p.ID].Close()
			c.dirs[p.ID] = t.TempDir()
		}
		if _, err := acquire(within(t, 20*time.Second), joined[0], "k", "o", "r", time.Minute, 0); err != nil {
			t.Fatal(err)
		}
		c.open("n1")
		c.open("n2")
		time.AfterFunc(hangs, func() { close(o.over) })
		c.ready()
		sameCluster(t, joined[0].Status().ClusterID, c.nodes["n1"], c.nodes["n2"])
	})
}

// A node was once started with the list of another cluster, which has a member of its id that
// runs. It is started again with its own list, and belongs there.
func TestNodeThatWasOnceGivenAnotherList(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		other, c := newCluster(t, 3), unstarted(t, 3)
		if other.leader() == other.nodes["n1"] { // which would not ask whether its namesake is lost
			other.handOver("n2")
		}
		wrong := c.config("n1")
		wrong.Peers = other.peers
		n := openNode(t, wrong)
		for ctx := within(t, 20*time.Second); !strings.Contains(n.Status().WaitsFor, "heard of a member n1"); time.Sleep(5 * time.Millisecond) {
			if ctx.Err() != nil {
				t.Fatalf("it waits for: %s", n.Status().WaitsFor)
			}
		}
		n.Close()
		for _, p := range c.peers {
			c.open(p.ID)
		}
		c.ready()
		sameCluster(t, c.nodes["n2"].Status().ClusterID, c.nodes["n1"])
	})
}
