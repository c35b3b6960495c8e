package peers

import (
	"maps"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/exposition"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/identity"
	"example.com/tenure/node/internal/logging"
)

// A Table has a [Peer] for each node that this node has had contact with. The zero value is
// empty. It is safe for concurrent use.
type Table struct {
	mu      sync.Mutex
	servers map[raft.ServerID]*Peer
	members map[string]*Peer // the servers that are members, by node ID
}

// manyPeers is the size above which the table drops silent nodes that are not members.
const manyPeers = 1 << 10

// Get returns what is known about a server.
func (t *Table) Get(server raft.ServerID) Peer {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.servers[server]; p != nil {
		return *p
	}
	return Peer{}
}

// Probes returns the results of probing the member with the given node ID.
func (t *Table) Probes(id string) Probes {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.members[id]; p != nil {
		return p.Probes
	}
	return Probes{}
}

// entry returns a server's entry, which it creates if necessary. The caller holds the lock.
func (t *Table) entry(server raft.ServerID) *Peer {
	p := t.servers[server]
	if p != nil {
		return p
	}
	if t.servers == nil {
		t.servers = make(map[raft.ServerID]*Peer)
	}
	p = &Peer{}
	t.servers[server] = p
	return p
}

// SetMembers begins a round of probes. It drops the results of nodes that have left the cluster.
func (t *Table) SetMembers(c raft.Configuration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	members := make(map[string]*Peer, len(c.Servers))
	for _, s := range c.Servers {
		id, _ := identity.SplitServerID(s.ID)
		p := t.entry(s.ID)
		if former := t.members[id]; former != nil {
			p.Probes = former.Probes
		} else {
			p.Probes = Probes{Outage: &logging.Outage{}, roundTrips: &exposition.Histogram{}}
		}
		members[id] = p
	}
	t.members = members
}

// Dialled counts consecutive probes that got no connection to the leader.
func (t *Table) Dialled(member raft.ServerID, leaderMissed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.entry(member)
	if leaderMissed {
		p.Undialled++
	} else {
		p.Undialled = 0
	}
}

// ProbeFailed records that a member did not respond to a probe.
func (t *Table) ProbeFailed(member raft.ServerID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.entry(member)
	p.Reachable = false
	p.Version = ""
	p.Behind = 0
	p.Failures++
	p.Lag.failed()
}

// ProbeSucceeded records a member's response to a probe. The latest call of SetMembers must
// have included that member.
func (t *Table) ProbeSucceeded(member raft.ServerID, version string, behind uint64, took time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.entry(member)
	p.Reachable = true
	p.Version = version
	p.Behind = behind
	p.roundTrips.Observe(took)
	p.Lag.succeeded(took)
}

// ReportedSlow records the voters that a peer finds slow.
func (t *Table) ReportedSlow(by raft.ServerID, ids []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.entry(by).FindsSlow = ids
}

// Measured records the delays that a probe has found.
func (t *Table) Measured(server raft.ServerID, sync, roundTrip time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := &t.entry(server).delays
	d.known = true
	d.sync = sync
	d.roundTrips.Add(roundTrip)
}

// KeepDelays ends a round of probes. It discards the delays of the peers that have not responded.
func (t *Table) KeepDelays(responded map[raft.ServerID]bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for server, p := range t.servers {
		if !responded[server] {
			p.delays = delays{}
		}
	}
}

// Heard records that a node has just identified itself.
func (t *Table) Heard(peer wire.Hello) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.servers) > manyPeers {
		maps.DeleteFunc(t.servers, func(server raft.ServerID, p *Peer) bool {
			id, _ := identity.SplitServerID(server)
			return t.members[id] != p && time.Since(p.HeardAt) > LostAfter
		})
	}
	p := t.entry(identity.ServerID(peer.NodeID, peer.Incarnation))
	p.HeardAt = time.Now()
	p.Addr = peer.Addr
}

// Responded records that the peer responded on a connection that this node opened.
func (t *Table) Responded(server raft.ServerID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.entry(server).oneWay.extend(time.Now())
}

// Followed is Responded for a request that this node sent as the leader.
func (t *Table) Followed(server raft.ServerID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.entry(server)
	p.FollowedAt = time.Now()
	p.oneWay.extend(p.FollowedAt)
}

// Replicating records an attempt to send a follower entries or a snapshot. The caller passes done
// the reason why the follower did not take them, or nil.
func (t *Table) Replicating(server raft.ServerID, term uint64) (done func(failure error)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := &t.entry(server).Replication
	if r.Term < term {
		*r = Replication{Term: term, Since: time.Now()}
	}
	if r.Term == term {
		r.Sending = true
	}
	return func(failure error) {
		t.mu.Lock()
		defer t.mu.Unlock()
		switch {
		case r.Term != term:
		case failure == nil:
			*r = Replication{}
		default:
			if r.Received > 0 {
				r.broken++
			}
			r.Sending = false
			r.Received = 0
			r.Err = failure
		}
	}
}

// Receiving records how many bytes of the current attempt a follower has, and reports whether they
// have grown. That is an excuse, unless two attempts have already broken off.
func (t *Table) Receiving(server raft.ServerID, bytes int64) (grown bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := &t.entry(server).Replication
	grown = bytes > r.Received
	r.Received = bytes
	if grown && r.broken < 2 {
		r.Since = time.Now()
	}
	return grown
}

// Absent records that a follower does not respond to heartbeats, which excuses all earlier attempts.
func (t *Table) Absent(server raft.ServerID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := &t.entry(server).Replication
	*r = Replication{Term: r.Term, Since: time.Now(), Sending: r.Sending, Aborted: r.Aborted}
}

// Aborted records that the leader has aborted the current attempt.
func (t *Table) Aborted(server raft.ServerID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.entry(server).Replication.Aborted = true
}

// received records that bytes arrived on a connection that the peer opened.
func (t *Table) received(server raft.ServerID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.servers[server]; p != nil {
		p.oneWay = oneWay{}
	}
}

// Inbound wraps a connection that a peer opened, so that its traffic shows that the peer
// reaches this node.
func (t *Table) Inbound(conn net.Conn, server raft.ServerID) net.Conn {
	return inboundConn{Conn: conn, server: server, table: t}
}

type inboundConn struct {
	net.Conn
	server raft.ServerID
	table  *Table
}

func (c inboundConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.table.received(c.server)
	}
	return n, err
}
