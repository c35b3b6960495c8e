package wire

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"example.com/tenure"
)

// A cluster that was restored from a backup is another one than it was: while
// both run, a key can have an owner in each. So whoever has spoken to one cluster
// keeps to it, and goes over to another one only where that names it as a
// predecessor. From there is no way back.

// MaxPredecessors is how many predecessors a restored cluster remembers.
const MaxPredecessors = 8

// follows reports whether an end belongs to a cluster or to one that was restored
// from it, however often.
func (h Hello) follows(cluster string) bool {
	return h.ClusterID == cluster || slices.Contains(h.Predecessors, cluster)
}

// Apart returns why two ends may have nothing to do with each other, because of
// their clusters, or "". Both ends say it in the same words.
func Apart(one, other Hello) string {
	switch {
	case one.ClusterID == "" || other.ClusterID == "" || one.ClusterID == other.ClusterID:
		return ""
	case one.NodeID == "" && other.follows(one.ClusterID), other.NodeID == "" && one.follows(other.ClusterID):
		return ""
	}
	message := fmt.Sprintf("%s to cluster %s, %s to cluster %s", belongs(one), one.ClusterID, belongs(other), other.ClusterID)
	switch {
	case one.follows(other.ClusterID):
		return message + succeeded(one, other)
	case other.follows(one.ClusterID):
		return message + succeeded(other, one)
	case one.NodeID == "" || other.NodeID == "":
		return message + ": correct the addresses, or restart the client if its cluster is permanently gone"
	}
	return message
}

func belongs(h Hello) string {
	if h.NodeID == "" {
		return "the client is pinned"
	}
	return "node " + h.NodeID + " belongs"
}

func succeeded(successor, old Hello) string {
	return fmt.Sprintf("; %s was restored from a backup of %s, whose nodes must not run any more: stop them permanently", successor.ClusterID, old.ClusterID)
}

// A Pin is the cluster that a client keeps to: the first that it spoke to, or one
// that was restored from it since. The zero value is none yet. It can be used
// concurrently.
//
// A fleet that lost all its data bootstraps a cluster that names no predecessor. The
// client goes over to that one, too, as if it were started anew, if it has Addrs: once
// that cluster, and no other, has been at all of them for ReplacedAfter.
//
// After [Pin.Fix], neither rule applies.
type Pin struct {
	Addrs []string     // where the client looks for its cluster
	Clock tenure.Clock // needed with Addrs

	mu    sync.Mutex
	known Hello // of which only the cluster and its predecessors are set
	fixed bool  // only Fix changes known
	// others are the clusters of nodes that were refused, by address, since one of the
	// known cluster answered last; they have not changed after since.
	others map[string]string
	since  time.Duration
}

// ReplacedAfter is how long another cluster has to be at all addresses of a client.
// Leases of the one before have ended by then, unless their TTL is longer.
const ReplacedAfter = tenure.DefaultLargestTTL

// replaced notes which other cluster is at an address, and reports whether the known
// one has given way to it. The lock is held.
func (p *Pin) replaced(addr, cluster string) bool {
	if !slices.Contains(p.Addrs, addr) {
		return false
	}
	if p.others == nil {
		p.others = make(map[string]string)
	}
	now := p.Clock.Now()
	if p.others[addr] != cluster { // until now the known one may have been there
		p.others[addr], p.since = cluster, now
	}
	for _, a := range p.Addrs {
		if p.others[a] != cluster {
			return false
		}
	}
	return now-p.since >= ReplacedAfter
}

// Hello returns the hello of the client.
func (p *Pin) Hello() Hello {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.known
}

// Fix pins the client to a cluster, which it then leaves on no node's word. It reports whether
// the client had another one.
func (p *Pin) Fix(cluster string, predecessors []string) (changed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	changed = p.known.ClusterID != "" && p.known.ClusterID != cluster
	p.known = Hello{ClusterID: cluster, Predecessors: predecessors}
	p.fixed = true
	return changed
}

// Meet takes the hello of the node at an address, and returns why the client has
// nothing to do with it, or nil.
func (p *Pin) Meet(addr string, node Hello) *Refused {
	p.mu.Lock()
	defer p.mu.Unlock()
	if node.ClusterID == p.known.ClusterID && node.ClusterID != "" {
		p.others = nil
		return nil
	}
	if node.IsSpare() {
		return &Refused{Code: CodeNotMember, Peer: node, Message: "it is a spare, and only a voter serves clients"}
	}
	if node.ClusterID == "" { // it could become a member of any while the connection stands
		return &Refused{Code: CodeNotMember, Peer: node, Message: "it has no cluster yet"}
	}
	if p.fixed {
		systemNames.forget(addr)
		return &Refused{Code: CodeOtherCluster, Peer: node, Message: fmt.Sprintf("this replica belongs to cluster %s, and node %s to cluster %s", p.known.ClusterID, node.NodeID, node.ClusterID)}
	}
	if message := Apart(p.known, node); message != "" && !p.replaced(addr, node.ClusterID) {
		systemNames.forget(addr) // a remembered IP address must not move the client to another cluster
		return &Refused{Code: CodeOtherCluster, Peer: node, Message: message}
	}
	p.known, p.others = Hello{ClusterID: node.ClusterID, Predecessors: node.Predecessors}, nil
	return nil
}
