package node_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/node"
)

// A stuckLog is a storage in memory whose log takes nothing until it is freed.
// The node's identity and vote are written nevertheless.
type stuckLog struct {
	node.Storage
	freed chan struct{}
}

// Open implements [node.Storage].
func (s stuckLog) Open() (node.Stores, error) {
	stores, err := s.Storage.Open()
	stores.Log = stuckStore{stores.Log, s.freed}
	return stores, err
}

type stuckStore struct {
	raft.LogStore
	freed chan struct{}
}

func (s stuckStore) StoreLog(log *raft.Log) error { return s.StoreLogs([]*raft.Log{log}) }

func (s stuckStore) StoreLogs(logs []*raft.Log) error {
	<-s.freed
	return s.LogStore.StoreLogs(logs)
}

// A halfJoined is a cluster of one and a node that it let in as a nonvoter, and
// that never catches up while its log is stuck.
type halfJoined struct {
	leader, joiner *node.Node
	config         node.Config // the joiner's
	disk           stuckLog
}

func newHalfJoined(t *testing.T) *halfJoined {
	t.Helper()
	leader := newGrowing(t).leader()
	h := &halfJoined{leader: leader, disk: stuckLog{node.MemoryStorage(), make(chan struct{})}}
	h.config = node.Config{ID: "n2", Listen: freeport.For(t), Join: leader.Addr(), Storage: h.disk, ElectionTimeout: 200 * time.Millisecond}
	h.joiner = h.open(t)
	for ctx := within(t, 20*time.Second); len(leader.Status().Members) < 2; time.Sleep(5 * time.Millisecond) {
		if ctx.Err() != nil {
			t.Fatal("the joiner is not let in")
		}
	}
	return h
}

func (h *halfJoined) open(t *testing.T) *node.Node {
	t.Helper()
	n, err := node.Open(context.Background(), h.config)
	// A node that was closed while its disk hung gives that back later.
	for ctx := within(t, 20*time.Second); err != nil && strings.Contains(err.Error(), "in use") && ctx.Err() == nil; time.Sleep(time.Millisecond) {
		n, err = node.Open(context.Background(), h.config)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	return n
}

// A node that was restarted in the middle of its join, as a nonvoter and with
// the cluster's id on its disk, asks again, and gets its vote.
func TestRestartedJoinerAsksAgain(t *testing.T) {
	t.Parallel()
	h := newHalfJoined(t)
	h.joiner.Close()
	close(h.disk.freed)
	if got := voters(t, h.leader); len(got) != 1 {
		t.Fatalf("the voters are %v before the joiner has caught up", got)
	}
	h.config.Storage = h.disk.Storage
	h.open(t)
	for ctx := within(t, 20*time.Second); len(voters(t, h.leader)) < 2; time.Sleep(10 * time.Millisecond) {
		if ctx.Err() != nil {
			t.Fatal("the restarted joiner never got its vote")
		}
	}
}

// A call ends with the node that it was made at, also one whose context has no
// end, and that waits for something that doesn't come.
func TestCallsEndWithTheNode(t *testing.T) {
	t.Parallel()
	h := newHalfJoined(t)
	t.Cleanup(func() { close(h.disk.freed) })
	joined := make(chan error, 1)
	go func() { joined <- h.leader.Join(context.Background(), "n2", h.joiner.Addr(), false) }()
	select {
	case err := <-joined:
		t.Fatalf("the join ended while the joiner's log is stuck: %v", err)
	case <-time.After(200 * time.Millisecond):
	}
	h.leader.Close()
	select {
	case err := <-joined:
		if !errors.Is(err, tenure.ErrUnavailable) {
			t.Errorf("the join ended with %v, want unavailable", err)
		}
	case <-time.After(20 * time.Second):
		t.Error("the join goes on after the node was closed")
	}
}

// A partition is TCP between members, of which one can be cut off from the
// others, though not from those who are no members.
type partition struct {
	mu      sync.Mutex
	members map[string]bool // by address
	away    string          // the one that is cut off
	conns   map[net.Conn][2]string
}

func (p *partition) parts(ends [2]string) bool {
	return p.away != "" && p.members[ends[0]] && p.members[ends[1]] && (ends[0] == p.away || ends[1] == p.away)
}

func (p *partition) cut(addr string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.away = addr
	for conn, ends := range p.conns {
		if p.parts(ends) {
			conn.Close()
		}
	}
}

// A side is the partition as the node at an address has it.
type side struct {
	node.Network
	partition *partition
	addr      string
}

// Dial implements [node.Network].
func (s side) Dial(ctx context.Context, addr string) (net.Conn, error) {
	ends := [2]string{s.addr, addr}
	conn, err := s.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	s.partition.mu.Lock()
	defer s.partition.mu.Unlock()
	if s.partition.parts(ends) {
		conn.Close()
		return nil, errors.New("cut off")
	}
	s.partition.conns[conn] = ends
	return conn, nil
}

// A notingDisk calls noted when the node is about to write something of itself that has
// the text in it, and fails as that says.
type notingDisk struct {
	node.Storage
	text  string
	noted func() error
}

// Open implements [node.Storage].
func (d notingDisk) Open() (node.Stores, error) {
	stores, err := d.Storage.Open()
	stores.Stable = notingStable{stores.Stable, d}
	return stores, err
}

type notingStable struct {
	raft.StableStore
	disk notingDisk
}

func (s notingStable) Set(key, value []byte) error {
	if bytes.Contains(value, []byte(s.disk.text)) {
		if err := s.disk.noted(); err != nil {
			return err
		}
	}
	return s.StableStore.Set(key, value)
}

func killed() error { return errors.New("killed") }

// deaf is a disk whose node is killed when it notes to which cluster it belongs.
func deaf(disk node.Storage) node.Storage { return notingDisk{disk, `"cluster_id"`, killed} }

// The leader that lets a node in is cut off, and dies, when it has the entry that adds the
// node and before a majority has. The node never was a member, so it was not removed
// either, and the next leader can let it in.
func TestJoinerOfAnUncommittedConfiguration(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		p := &partition{members: map[string]bool{}, conns: map[net.Conn][2]string{}}
		var joins atomic.Bool
		added := make(chan struct{})
		c := newClusterWith(t, 3, func(cfg *node.Config) {
			addr := cfg.Listen
			cfg.Network, cfg.ElectionTimeout = side{loopback(t), p, addr}, 600*time.Millisecond
			cfg.Dir, cfg.Storage = "", memberLog{node.MemoryStorage(), func() error {
				if joins.CompareAndSwap(true, false) { // the leader is the first who has it
					p.cut(addr)
					close(added)
				}
				return nil
			}}
		})
		for _, peer := range c.peers {
			p.members[peer.Addr] = true
		}
		leader := c.leader()
		joins.Store(true)
		joiner := openNode(t, node.Config{Network: loopback(t), ID: "n4", Listen: freeport.For(t), Join: leader.Addr(), Storage: node.MemoryStorage(), ElectionTimeout: 600 * time.Millisecond, Logger: testLogger()})
		<-added
		time.Sleep(500 * time.Millisecond)
		leader.Close()
		time.Sleep(3 * time.Second) // in which it would find out that it was removed
		if err := letIn(within(t, 30*time.Second), c, "n4", joiner.Addr()); err != nil {
			t.Errorf("the next leader does not let it in: %v; the node: %v", err, joiner.Err())
		}
	})
}

// A memberLog calls changed when the node is about to store a change of the members, and
// fails as that says.
type memberLog struct {
	node.Storage
	changed func() error
}

// Open implements [node.Storage].
func (m memberLog) Open() (node.Stores, error) {
	stores, err := m.Storage.Open()
	stores.Log = memberStore{stores.Log, m.changed}
	return stores, err
}

type memberStore struct {
	raft.LogStore
	changed func() error
}

func (m memberStore) StoreLog(log *raft.Log) error { return m.StoreLogs([]*raft.Log{log}) }

func (m memberStore) StoreLogs(logs []*raft.Log) error {
	if slices.ContainsFunc(logs, func(l *raft.Log) bool { return l.Type == raft.LogConfiguration }) {
		if err := m.changed(); err != nil {
			return err
		}
	}
	return m.LogStore.StoreLogs(logs)
}

// letIn has a node join, by another leader where one has gone meanwhile.
func letIn(ctx context.Context, c *cluster, id, addr string) error {
	for {
		err := c.leader().Join(ctx, id, addr, false)
		if ctx.Err() != nil || !errors.Is(err, tenure.ErrUnavailable) {
			return err
		}
	}
}

// A node is let in as a nonvoter, and the leader loses its leadership before it
// can give it a vote. However surely Raft refuses the vote, the join is not
// 'not applied': the node is a member.
func TestJoinWithoutAVoteMayBeApplied(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	ctx := within(t, 60*time.Second)
	leader := c.leader()
	disk := stuckLog{node.MemoryStorage(), make(chan struct{})}
	// The joiner also asks the members itself, once it knows them. It asks for no vote, so
	// only the leader's Join can promote it.
	joiner, err := node.Open(context.Background(), node.Config{ID: "n4", Listen: freeport.For(t), Join: freeport.For(t), Nonvoter: true, Storage: disk, ElectionTimeout: 200 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { joiner.Close() })
	joined := make(chan error, 1)
	go func() { joined <- leader.Join(ctx, "n4", joiner.Addr(), false) }()
	for len(leader.Status().Members) < 4 && ctx.Err() == nil {
		time.Sleep(5 * time.Millisecond)
	}
	for leader.Status().Role == tenure.RoleLeader && ctx.Err() == nil {
		_ = leader.Transfer(ctx, c.others(leader)[0].Status().ID)
	}
	close(disk.freed)
	var u *tenure.UnavailableError
	if err := <-joined; !errors.As(err, &u) || !u.MaybeApplied || !strings.Contains(err.Error(), "nonvoter until it joins again") {
		t.Errorf("the join was told %v, want unavailable and maybe applied", err)
	}
	if got := voters(t, c.leader()); len(got) != 3 {
		t.Errorf("the voters are %v", got)
	}
	if err := letIn(ctx, c, "n4", joiner.Addr()); err != nil {
		t.Errorf("joining again: %v", err)
	}
}

// A node is removed in the middle of its join, while its disk is slow or while it is down,
// and does not come back by asking again.
func TestRemovedWhileItJoins(t *testing.T) {
	longtest.Require(t)
	t.Parallel()
	for _, restarted := range []bool{false, true} {
		h := newHalfJoined(t)
		for ctx := within(t, 20*time.Second); h.joiner.Status().ClusterID == "" && ctx.Err() == nil; time.Sleep(time.Millisecond) {
		}
		if restarted {
			h.joiner.Close()
		}
		if err := h.leader.Remove(within(t, 20*time.Second), "n2"); err != nil {
			t.Fatal(err)
		}
		close(h.disk.freed)
		if restarted {
			h.config.Storage = h.disk.Storage
			h.joiner = h.open(t)
		}
		select {
		case <-h.joiner.Done():
		case <-time.After(45 * time.Second):
		}
		if !errors.Is(h.joiner.Err(), node.ErrRemoved) {
			t.Errorf("restarted %t: it is %v, want that it was removed", restarted, h.joiner.Err())
		}
		if got := members(t, h.leader); len(got) != 1 {
			t.Errorf("restarted %t: the members are %v", restarted, got)
		}
	}
}

// The member that a node was told to join through dies when it has let the node in,
// but without a vote. The others are asked for it.
func TestJoinThroughOneThatDies(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	leader := c.leader()
	disk := stuckLog{node.MemoryStorage(), make(chan struct{})}
	joiner := openNode(t, node.Config{ID: "n4", Listen: freeport.For(t), Join: leader.Addr(), Storage: disk})
	for ctx := within(t, 20*time.Second); len(leader.Status().Members) < 4; time.Sleep(5 * time.Millisecond) {
		if ctx.Err() != nil {
			t.Fatal("the joiner is not let in")
		}
	}
	time.Sleep(300 * time.Millisecond) // the others hear of it
	leader.Close()
	close(disk.freed)
	if err := joiner.WaitReady(within(t, 60*time.Second)); err != nil {
		t.Fatal(err)
	}
	if got := voters(t, c.leader()); len(got) != 4 {
		t.Errorf("the voters are %v", got)
	}
}

// A node became a member, and dies before it hears of it. The one that let it in is gone for
// good when it comes back.
func TestMemberWhoseDoorIsGone(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	leader := c.leader()
	disk := node.MemoryStorage()
	cfg := node.Config{ID: "n4", Listen: freeport.For(t), Join: leader.Addr(), Storage: deaf(disk), ElectionTimeout: 200 * time.Millisecond}
	killed := openNode(t, cfg)
	for ctx := within(t, 20*time.Second); len(members(t, leader)) < 4 && ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
	}
	killed.Close()
	leader.Close()
	cfg.Storage = disk
	if err := openNode(t, cfg).WaitReady(within(t, 30*time.Second)); err != nil {
		t.Errorf("%v; the members: %+v", err, members(t, c.leader()))
	}
}

// A voter loses its data, and starts with the address of a member to join that was removed
// since it joined.
func TestEmptiedVoterWhoseDoorIsGone(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t, 3)
		cfg := node.Config{Network: loopback(t), ID: "n4", Listen: freeport.For(t), Join: c.peers[0].Addr, Storage: node.MemoryStorage(), ElectionTimeout: 200 * time.Millisecond}
		n4 := openNode(t, cfg)
		awaitVoters(t, c, 4)
		c.emptyRemoved("n1", c.nodes["n2"])
		n4.Close()
		cfg.Storage = node.MemoryStorage()
		if err := openNode(t, cfg).WaitReady(within(t, 30*time.Second)); err != nil {
			t.Error(err)
		}
	})
}

// A node was to join a cluster that does not let it in, and was let into another one. While
// that has no leader it asks around, and does not take the first one's list for its own.
func TestAnotherClusterHasNoSay(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		alone, c := newCluster(t, 1), newCluster(t, 3)
		joiner := openNode(t, node.Config{Network: loopback(t), ID: "n4", Listen: freeport.For(t), Join: alone.peers[0].Addr, Storage: node.MemoryStorage(), ElectionTimeout: 200 * time.Millisecond, Logger: testLogger()})
		for ctx := within(t, 20*time.Second); !strings.Contains(joiner.Status().WaitsFor, "alone") && ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
		}
		if err := letIn(within(t, 30*time.Second), c, "n4", joiner.Addr()); err != nil {
			t.Fatal(err)
		}
		awaitVoters(t, c, 4)
		c.nodes["n1"].Close()
		c.nodes["n2"].Close()
		time.Sleep(3 * time.Second) // in which it would find out that it was removed
		if err := joiner.Err(); err != nil {
			t.Error(err)
		}
	})
}

// As before; then the node loses its data, and is let in again where it was, whatever the
// cluster says whose address it was given.
func TestEmptiedNodeOfAnotherCluster(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		alone, c := newCluster(t, 1), newCluster(t, 3)
		cfg := node.Config{Network: loopback(t), ID: "n4", Listen: freeport.For(t), Join: alone.peers[0].Addr, Storage: node.MemoryStorage(), ElectionTimeout: 200 * time.Millisecond, Logger: testLogger()}
		n4 := openNode(t, cfg)
		if err := letIn(within(t, 30*time.Second), c, "n4", n4.Addr()); err != nil {
			t.Fatal(err)
		}
		awaitVoters(t, c, 4)
		n4.Close()
		cfg.Storage = node.MemoryStorage()
		if err := openNode(t, cfg).WaitReady(within(t, 30*time.Second)); err != nil {
			t.Error(err)
		}
	})
}

// Nodes listen on all addresses of their hosts. Others reach them at those of the list, also one
// that has lost its data.
func TestListenOnAllAddresses(t *testing.T) {
	t.Parallel()
	c := newClusterWith(t, 3, func(cfg *node.Config) { cfg.Listen = "0.0.0.0" + cfg.Listen[strings.LastIndex(cfg.Listen, ":"):] })
	if got, want := c.nodes["n3"].Addr(), c.peers[2].Addr; got != want {
		t.Errorf("it is at %s, want %s", got, want)
	}
	c.nodes["n3"].Close()
	c.dirs["n3"] = t.TempDir()
	if err := c.open("n3").WaitReady(within(t, 20*time.Second)); err != nil {
		t.Error(err)
	}
}

// Two members are removed while they are down. Both come back at once, and ask each other, too.
func TestTwoRemovedWhileDown(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 5)
	back := []string{"n1", "n2"}
	for _, id := range back {
		c.nodes[id].Close()
	}
	for _, id := range back {
		ctx := within(t, 30*time.Second)
		err := c.nodes["n4"].Remove(ctx, id)
		for ; errors.Is(err, tenure.ErrUnavailable) && ctx.Err() == nil; err = c.nodes["n4"].Remove(ctx, id) {
		}
	}
	awaitVoters(t, c, 3)
	for _, id := range back {
		c.open(id)
	}
	for _, id := range back {
		select {
		case <-c.nodes[id].Done():
		case <-time.After(40 * time.Second):
		}
		if err := c.nodes[id].Err(); !errors.Is(err, node.ErrRemoved) {
			t.Errorf("%s: %v, want that it was removed", id, err)
		}
	}
}

// Two of five lost their data. One is let in, and never catches up. The other need not wait
// for that.
func TestExchangeThatNeverEnds(t *testing.T) {
	longtest.Require(t)
	t.Parallel()
	c := newCluster(t, 5)
	l := c.leader()
	lost := c.others(l)[:2]
	for _, n := range lost {
		n.Close()
	}
	stuck := stuckLog{node.MemoryStorage(), make(chan struct{})}
	t.Cleanup(func() { close(stuck.freed) })
	slow := openNode(t, node.Config{ID: lost[0].Status().ID, Listen: freeport.For(t), Join: freeport.For(t), Storage: stuck, ElectionTimeout: 200 * time.Millisecond})
	go func() {
		for err := error(nil); l.Err() == nil && (err == nil || errors.Is(err, tenure.ErrInvalid)); time.Sleep(50 * time.Millisecond) { // the silence is too short at first
			err = l.Join(context.Background(), slow.Status().ID, slow.Addr(), false)
		}
	}()
	for ctx := within(t, 30*time.Second); slow.Status().ClusterID == "" && ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
	}
	id := lost[1].Status().ID
	c.dirs[id] = t.TempDir()
	if err := c.open(id).WaitReady(within(t, 30*time.Second)); err != nil {
		t.Error(err)
	}
}

// A member is a moment old, and another process of its name asks to be let in. That doesn't
// take its place.
func TestTwinOfANewMember(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t, 3)
		time.Sleep(5500 * time.Millisecond) // the voters have run for longer than a lost member has to be silent
		for i := range 2 {
			n := openNode(t, node.Config{ID: "n4", Listen: freeport.For(t), Join: freeport.For(t), Storage: node.MemoryStorage(), Nonvoter: true, ElectionTimeout: 200 * time.Millisecond})
			err := error(&tenure.UnavailableError{})
			for ctx := within(t, 20*time.Second); errors.Is(err, tenure.ErrUnavailable) && ctx.Err() == nil; {
				err = c.leader().Join(ctx, "n4", n.Addr(), true)
			}
			if refused := errors.Is(err, tenure.ErrInvalid); refused != (i == 1) {
				t.Errorf("process %d: %v", i+1, err)
			}
		}
	})
}

// A voter comes back with its folder as it was before it joined: without its log and its vote, and
// the same server to Raft. The leader sees that, and doesn't let it vote a second time.
func TestFolderOfBeforeTheVote(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	cfg := node.Config{ID: "n4", Listen: freeport.For(t), Join: freeport.For(t), Dir: t.TempDir(), ElectionTimeout: 200 * time.Millisecond}
	openNode(t, cfg).Close()
	before := t.TempDir()
	if err := os.CopyFS(before, os.DirFS(cfg.Dir)); err != nil {
		t.Fatal(err)
	}
	cfg.Join = c.leader().Addr()
	n4 := openNode(t, cfg)
	awaitVoters(t, c, 4)
	n4.Close()
	cfg.Dir = before
	n4 = openNode(t, cfg)
	for ctx := within(t, 20*time.Second); !strings.Contains(n4.Status().WaitsFor, "predates the node's promotion"); time.Sleep(5 * time.Millisecond) {
		if ctx.Err() != nil || n4.Status().ClusterID != "" {
			t.Fatalf("it is in cluster %q, and waits for %q", n4.Status().ClusterID, n4.Status().WaitsFor)
		}
	}
}
