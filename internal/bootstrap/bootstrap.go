// Package bootstrap decides which cluster the nodes of a list bootstrap: one, or
// none yet.
//
// It is consensus on a single value, in the manner of Paxos. The listed nodes
// are its acceptors, each with a [Promise] on its disk; whoever of them is up
// may make an attempt, under a [Number] of its own:
//
//  1. It asks all listed nodes to promise themselves to its number. Each refuses
//     lower ones from then on, and says what it accepted before.
//  2. It proposes what [Propose] says: what was accepted under the highest
//     number, and only if nothing was, a new cluster of those who promised.
//  3. Once a majority of the cluster's first members has accepted it, the cluster
//     stands, and everybody is told. Only who was told starts Raft.
//
// The first step needs all nodes where Paxos needs a majority, since a first member
// can lose its memory: by an emptied folder, or because another process has
// taken its name. What a majority accepted is then still remembered by one who
// is asked, as long as fewer than a majority forgot.
//
// The package is pure: it has no clock, no network and no disk.
package bootstrap

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// A Number orders attempts. No two attempts have the same one.
type Number struct {
	Round uint64 `json:"round"`
	By    string `json:"by,omitempty"` // a random token of the process whose attempt it is
}

// Compare orders numbers by their rounds first.
func (n Number) Compare(o Number) int {
	return cmp.Or(cmp.Compare(n.Round, o.Round), cmp.Compare(n.By, o.By))
}

// A Cluster is what a bootstrap decides. All its first members start Raft with the
// same first configuration, so any majority of them can elect.
type Cluster struct {
	ID         string        `json:"id"`
	LargestTTL time.Duration `json:"largest_ttl"`
	// EpochBase is below all epochs of the cluster, and above those of any that
	// was bootstrapped from the list before.
	EpochBase uint64 `json:"epoch_base"`
	// Version is the newest version of log entries that all first members know.
	Version uint8    `json:"version"`
	Members []Member `json:"members"`
}

// A Member is one of the cluster's first members.
type Member struct {
	ID          string `json:"id"`
	Incarnation string `json:"incarnation"` // of its data folder
	Addr        string `json:"addr"`        // as listed
}

// Has reports whether the data folder is one of the cluster's first members.
func (c *Cluster) Has(id, incarnation string) bool {
	return slices.ContainsFunc(c.Members, func(f Member) bool { return f.ID == id && f.Incarnation == incarnation })
}

// Majority is how many first members have to accept the cluster before it stands.
func (c *Cluster) Majority() int { return len(c.Members)/2 + 1 }

// A Promise is what a listed node remembers of bootstraps. It is on the disk
// before anybody hears of it.
type Promise struct {
	// To is the highest number that the node promised itself to.
	To Number `json:"to"`
	// List identifies the list of nodes that the promise was given for.
	List string `json:"list,omitempty"`
	// Cluster was accepted under the number Accepted; nil if none was.
	Cluster  *Cluster `json:"cluster,omitempty"`
	Accepted Number   `json:"accepted,omitzero"`
	// Stands says that a majority of its first members accepted the cluster.
	Stands bool `json:"stands,omitempty"`
}

// Give promises the node to an attempt of the nodes in that list.
func (p Promise) Give(to Number, list string) (Promise, error) {
	switch {
	case p.Stands:
		return p, fmt.Errorf("cluster %s already exists", p.Cluster.ID)
	case p.List != "" && p.List != list:
		return p, fmt.Errorf("the node has begun to bootstrap a cluster with another list of peers: start it with that list, or with an empty data directory")
	case to.Compare(p.To) <= 0:
		return p, p.outbid(to)
	}
	p.To, p.List = to, list
	return p, nil
}

// Accept accepts a cluster of which the node is a first member.
func (p Promise) Accept(under Number, c *Cluster) (Promise, error) {
	switch {
	case p.Stands && p.Cluster.ID == c.ID:
		return p, nil
	case p.Stands:
		return p, fmt.Errorf("cluster %s already exists", p.Cluster.ID)
	case under.Compare(p.To) < 0:
		return p, p.outbid(under)
	}
	p.To, p.Accepted, p.Cluster = under, under, c
	return p, nil
}

func (p Promise) outbid(by Number) error {
	return fmt.Errorf("bootstrap attempt %d has superseded attempt %d", p.To.Round, by.Round)
}

// Learn notes that the cluster stands. That another one does is an error which
// can't be unless a majority of the first members has lost its data.
func (p Promise) Learn(c *Cluster) (Promise, error) {
	if p.Stands && p.Cluster.ID != c.ID {
		return p, fmt.Errorf("clusters %s and %s both exist: a majority of their initial members lost its data", p.Cluster.ID, c.ID)
	}
	p.Cluster, p.Stands = c, true
	return p, nil
}

// Propose returns what an attempt has to propose when all listed nodes have
// promised themselves to it: fresh only if none of them has accepted anything.
func Propose(promises []Promise, fresh *Cluster) *Cluster {
	newest := Promise{Cluster: fresh}
	for _, p := range promises {
		if p.Cluster != nil && p.Accepted.Compare(newest.Accepted) > 0 {
			newest = p
		}
	}
	return newest.Cluster
}
