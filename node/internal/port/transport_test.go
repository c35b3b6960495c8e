package port

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/wire"
)

// Two nodes elect a leader over the port, replicate, survive a cut, and leave
// nothing behind.
func TestTwoNodes(t *testing.T) {
	inCluster(t, 2, func(t *testing.T, c *cluster) {
		leader := c.leader()
		leader.apply("one")
		c.settle(1)
		c.net.Cut("n1", "n2")
		time.Sleep(time.Minute)
		if leader.raft.Load().State() == raft.Leader {
			t.Error("it leads without a quorum")
		}
		c.net.Heal("n1", "n2")
		c.leader().apply("two")
		c.settle(2)
	})
}

// Raft has what it looks for by type assertion, and what must not be used is
// not there.
func TestTransportShape(t *testing.T) {
	inCluster(t, 1, func(t *testing.T, c *cluster) {
		var transport raft.Transport = c.members["n1"].transport
		if _, ok := transport.(raft.WithPreVote); !ok {
			t.Error("no pre-votes")
		}
		if _, ok := transport.(raft.WithClose); !ok {
			t.Error("no Close")
		}
		if _, err := transport.AppendEntriesPipeline("n2/i-n2", "n2:7400"); !errors.Is(err, raft.ErrPipelineReplicationNotSupported) {
			t.Errorf("a pipeline: %v", err)
		}
		if got := transport.LocalAddr(); got != "n1:7400" {
			t.Errorf("local address %s", got)
		}
	})
}

// A heartbeat takes the way of every request, although Raft asked for a short
// cut.
func TestHeartbeatsTakeNoShortCut(t *testing.T) {
	inCluster(t, 1, func(t *testing.T, c *cluster) {
		m := &member{id: "n2", cluster: c}
		c.members["n1"].silenced.Store(true)
		var err error
		if m.port, err = Open(Config{Network: c.net.Host("n2"), Listen: "n2:7400", Self: self("n2"), Serve: echo}); err != nil {
			t.Fatal(err)
		}
		defer m.port.Close()
		never := func() bool { return false }
		m.transport = m.port.NewTransport(TransportConfig{Find: find, Silenced: never,
			CheckEntries: func([]*raft.Log) error { return nil }, Applied: func() (uint64, bool) { return 0, false }})
		defer m.transport.Close()
		m.transport.SetHeartbeatHandler(func(raft.RPC) { t.Error("the short cut was taken") })
		go func() {
			rpc := <-m.transport.Consumer()
			rpc.Respond(&raft.AppendEntriesResponse{Term: 7, Success: true}, nil)
		}()
		c.members["n1"].silenced.Store(false)
		heartbeat := &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte("n1/i-n1"), Addr: []byte("n1:7400")}, Term: 7}
		var resp raft.AppendEntriesResponse
		if err := c.members["n1"].transport.AppendEntries("n2/i-n2", "n2:7400", heartbeat, &resp); err != nil || resp.Term != 7 {
			t.Errorf("got %+v, %v", resp, err)
		}
	})
}

// A leader that is silenced loses its leadership to the others, and follows
// them when it may speak again.
func TestSilencedLeader(t *testing.T) {
	inCluster(t, 3, func(t *testing.T, c *cluster) {
		former := c.leader()
		former.apply("one")
		former.silenced.Store(true)
		started := time.Now()
		leader := c.leader(former)
		if took := time.Since(started); took > 3*time.Second {
			t.Errorf("another leader after %v", took)
		}
		leader.apply("two")
		transport := former.transport
		for name, err := range map[string]error{
			"entries":  transport.AppendEntries("", "", nil, nil),
			"vote":     transport.RequestVote("", "", nil, nil),
			"pre-vote": transport.RequestPreVote("", "", nil, nil),
			"snapshot": transport.InstallSnapshot("", "", nil, nil, nil),
			"transfer": transport.TimeoutNow("", "", nil, nil),
		} {
			if !errors.Is(err, ErrSilenced) {
				t.Errorf("%s: got %v", name, err)
			}
		}
		former.silenced.Store(false)
		c.settle(2)
	})
}

// A follower that was away for long, and missed more than the log has, has all of it
// as soon as it is back: its leader has not backed off.
func TestFollowerIsBackAfterLong(t *testing.T) {
	inCluster(t, 3, func(t *testing.T, c *cluster) {
		leader, away := c.pair()
		away.stop()
		for i := range 10 {
			leader.apply(fmt.Sprint(i))
		}
		leader.takeSnapshot()
		time.Sleep(55 * time.Second)
		away.start()
		back := time.Now()
		c.settle(10)
		if took := time.Since(back); took > time.Second {
			t.Errorf("it has caught up after %v", took)
		}
	})
}

// A follower catches up over a link that takes seconds for what Raft would send
// in one request, and for a single large entry as well.
func TestCatchUpOverASlowLink(t *testing.T) {
	inCluster(t, 3, func(t *testing.T, c *cluster) {
		leader, slow := c.pair()
		slow.stop()
		for range 40 {
			leader.apply(strings.Repeat("x", 60<<10))
		}
		leader.apply(strings.Repeat("x", 400<<10))
		slow.rate = 200 << 10
		slow.start()
		c.settle(41)
		if c.leader() != leader {
			t.Error("another one leads")
		}
	})
}

// A node answers at the address of another one: Raft is not given the stream.
func TestDialTheWrongNode(t *testing.T) {
	inCluster(t, 1, func(t *testing.T, c *cluster) {
		moved, err := Open(Config{Network: c.net.Host("n3"), Listen: "n2:7400", Self: self("n3"), Serve: echo})
		if err != nil {
			t.Fatal(err)
		}
		defer moved.Close()
		defer moved.NewTransport(TransportConfig{}).Close()
		var resp raft.AppendEntriesResponse
		err = c.members["n1"].transport.AppendEntries("n2/i-n2", "n2:7400", &raft.AppendEntriesRequest{Term: 1}, &resp)
		var refused *wire.Refused
		if !errors.As(err, &refused) || refused.Code != wire.CodeOtherNode || !strings.Contains(err.Error(), "n2:7400") {
			t.Errorf("got %v", err)
		}
	})
}

// Closing the transport closes its streams, both ways, and leaves the port open
// for a next one.
func TestCloseTransport(t *testing.T) {
	inCluster(t, 2, func(t *testing.T, c *cluster) {
		leader, m := c.pair()
		accepted := c.peer(leader.id, m.id)
		defer accepted.Close()
		dialled, err := m.transport.streams.Dial(raft.ServerAddress(serverID(leader.id)), time.Second)
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if err := m.transport.Close(); err != nil {
			t.Fatal(err)
		}
		for name, nc := range map[string]net.Conn{"accepted": accepted, "dialled": dialled} {
			_ = nc.SetReadDeadline(time.Now().Add(time.Second))
			if _, err := nc.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("%s: still open", name)
			}
		}
		if _, err := m.transport.streams.Dial(raft.ServerAddress(serverID(leader.id)), time.Second); err == nil {
			t.Error("it still dials")
		}
		call(t, c.net.Host(leader.id), addrOf(m.id))
		m.port.NewTransport(TransportConfig{}).Close()
	})
}

// Votes are asked for over idle connections. When the peer was restarted
// meanwhile all of those are broken, and yet the vote arrives.
func TestVoteAfterARestart(t *testing.T) {
	inCluster(t, 2, func(t *testing.T, c *cluster) {
		leader, voter := c.pair()
		leader.apply("one")
		var asked []error
		ask := func() {
			var resp raft.RequestPreVoteResponse
			header := raft.RPCHeader{ProtocolVersion: 3, ID: []byte(serverID(leader.id)), Addr: []byte(addrOf(leader.id))}
			asked = append(asked, leader.transport.RequestPreVote(serverID(voter.id), raft.ServerAddress(addrOf(voter.id)),
				&raft.RequestPreVoteRequest{RPCHeader: header, Term: 1}, &resp))
		}
		ask()
		voter.stop()
		voter.start()
		ask()
		for i, err := range asked {
			if err != nil {
				t.Errorf("request %d: %v", i, err)
			}
		}
	})
}

// Raft's messages to a member that is down fail without a second try.
func TestVoteOfANodeThatIsDown(t *testing.T) {
	inCluster(t, 2, func(t *testing.T, c *cluster) {
		leader, voter := c.pair()
		voter.stop()
		var resp raft.RequestVoteResponse
		var started time.Time
		var err error
		for range MaxPool + 1 {
			started = time.Now()
			err = leader.transport.RequestVote(serverID(voter.id), raft.ServerAddress(addrOf(voter.id)), &raft.RequestVoteRequest{Term: 1}, &resp)
		}
		var undialled *dialError
		if !errors.As(err, &undialled) || time.Since(started) > 0 {
			t.Errorf("after %v: %v", time.Since(started), err)
		}
	})
}

// Two nodes that have one address after each other are two candidates: a voter gives
// its vote of a term to one of them.
func TestOneVoteForTwoNodesOfOneAddress(t *testing.T) {
	inCluster(t, 3, func(t *testing.T, c *cluster) {
		c.leader().apply("one")
		c.settle(1)
		voter := c.members["n1"]
		c.members["n2"].stop()
		c.members["n3"].stop()
		time.Sleep(3 * time.Second)
		nc := c.peer("n2", "n1")
		defer nc.Close()
		from := bufio.NewReader(nc)
		term := voter.raft.Load().CurrentTerm()
		for _, id := range []string{"n2", "n3", "n2"} {
			header := raft.RPCHeader{
				ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(serverID(id)),
				Addr: voter.transport.EncodePeer(serverID(id), "n2:7400"),
			}
			send(t, nc, rpcRequestVote, &raft.RequestVoteRequest{RPCHeader: header, Term: term + 1, LastLogIndex: 100, LastLogTerm: term})
			var resp raft.RequestVoteResponse
			if complaint := answer(t, from, &resp); complaint != "" || resp.Granted != (id == "n2") {
				t.Errorf("%s, at the address of n2, was told %q, %+v", id, complaint, resp)
			}
		}
	})
}

// While Raft hangs, over a disk that does, its peers give up and ask again and again.
// None of these requests keeps its connection, and all that come afterwards are heard.
func TestRequestsWhileRaftHangs(t *testing.T) {
	inCluster(t, 1, func(t *testing.T, c *cluster) {
		hung, err := Open(Config{Network: c.net.Host("n2"), Listen: "n2:7400", Self: self("n2"), Serve: echo})
		if err != nil {
			t.Fatal(err)
		}
		defer hung.Close()
		transport := hung.NewTransport(TransportConfig{Applied: func() (uint64, bool) { return 0, false }})
		defer transport.Close()
		ask := func() error {
			heartbeat := &raft.AppendEntriesRequest{RPCHeader: header("n1"), Term: 7}
			return c.members["n1"].transport.AppendEntries("n2/i-n2", "n2:7400", heartbeat, &raft.AppendEntriesResponse{})
		}
		for range 60 {
			if ask() == nil {
				t.Error("a request was answered that Raft has not seen")
			}
			time.Sleep(50 * time.Millisecond)
		}
		streams := 0
		hung.conns.any(func(c *conn) bool { streams++; return false })
		if streams > MaxPool {
			t.Errorf("the peer's requests keep %d connections", streams)
		}
		go func() {
			for range 2 { // the one that hung, and the next
				rpc := <-transport.Consumer()
				rpc.Respond(&raft.AppendEntriesResponse{}, nil)
			}
		}()
		time.Sleep(time.Second)
		if err := ask(); err != nil {
			t.Errorf("Raft goes on, and a peer is told %v", err)
		}
	})
}

// A leader that vanishes in the middle of a snapshot keeps the follower busy
// for no longer than the patience with it.
func TestStalledSnapshot(t *testing.T) {
	inCluster(t, 2, func(t *testing.T, c *cluster) {
		c.leader().apply("one")
		c.settle(1)
		victim, other := c.members["n1"], c.members["n2"]
		other.stop() // its place is taken by a sender that stalls
		time.Sleep(3 * time.Second)
		nc := c.peer("n2", "n1")
		defer nc.Close()
		term := victim.raft.Load().CurrentTerm() + 1
		send(t, nc, rpcInstallSnapshot, &raft.InstallSnapshotRequest{
			RPCHeader: header("n2"), SnapshotVersion: 1, Term: term, LastLogIndex: 1000, LastLogTerm: term,
			Configuration: configuration("n1", "n2"), Size: 1 << 20,
		})
		if _, err := nc.Write([]byte("the beginning")); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		nc.Hold(true)
		started := time.Now()
		if err := victim.raft.Load().VerifyLeader().Error(); err == nil {
			t.Error("the node still leads")
		}
		if took := time.Since(started); took > 2*time.Second {
			t.Errorf("Raft's main loop was free after %v", took)
		}
		other.start()
		c.leader().apply("two")
		c.settle(2)
	})
}
