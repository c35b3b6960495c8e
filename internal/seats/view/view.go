// Package view holds what a replica knows about its cluster. A [View] is the only type that changes
// which cluster that is. It uses neither the network nor the disk.
package view

import (
	"slices"
	"sync"
	"time"

	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/wire"
)

// rivalMemory is how long a replica keeps reporting another cluster with the same name. The replica must
// remember that cluster, because not every sample of the seeds shows it.
const rivalMemory = 2 * time.Minute

// A Config says which clusters a replica may join.
type Config struct {
	Name      string
	Abandoned string // the restored cluster that the operator has given up
	Recorded  bool   // only the store's record can name a successor
}

// A Snapshot is the content of a view at one moment. Its slices are never modified.
type Snapshot struct {
	httpapi.Lineage
	Members   []string  // Members are the addresses of the members that were last reported as reachable.
	Seated    []string  // the addresses of the seats' holders
	LedAt     time.Time // when the cluster was created here, or a node last reported a leader
	Reached   bool      // the cluster was created here, or has shown a leader to this process
	Followed  bool      // the replica knows the cluster from the store's record
	Operating bool      // an init or a recovery runs
}

// Voters returns the addresses of the members, and of the replicas that are about to join.
func (s Snapshot) Voters() []string { return Union(s.Members, s.Seated) }

// A View is a replica's knowledge of its cluster. Its methods are safe for concurrent use.
type View struct {
	cfg Config

	mu        sync.Mutex
	known     Snapshot
	rivalAddr string
	rivalSeen time.Time
}

// New returns a view that knows no cluster.
func New(cfg Config) *View { return &View{cfg: cfg} }

// Snapshot returns the view's content. A replica that runs an init keeps Operating set until it knows the new
// cluster, so every snapshot after the start of the init shows either Operating or the cluster.
func (v *View) Snapshot() Snapshot {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.known
}

// Lineage returns the replica's cluster. Its ID is empty while the replica knows none.
func (v *View) Lineage() httpapi.Lineage { return v.Snapshot().Lineage }

// SetOperating announces the start or the end of an init or a recovery.
func (v *View) SetOperating(operating bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.known.Operating = operating
}

// Resume makes the cluster that the replica knew before its restart the known one.
func (v *View) Resume(saved httpapi.Lineage) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.known.Lineage = saved
}

// Adopt makes the cluster of the replica's own node the known one, if the node has any.
func (v *View) Adopt(own httpapi.Status) {
	if own.ClusterID == "" {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if own.ClusterID != v.known.ClusterID {
		v.known.Lineage = LineageOfNode(own)
		v.known.Seated = nil
		v.known.Reached = true
		v.known.LedAt = time.Now()
	}
	v.known.Members = []string{own.Addr}
}

// Learn updates the view from a replica's status. A view without a cluster adopts the first working cluster
// that has the configured name. Afterwards it switches only to a cluster that was recovered from its own. With
// automatic recovery, Learn never switches, because only the store's record can name a successor.
func (v *View) Learn(s httpapi.Status) {
	v.mu.Lock()
	defer v.mu.Unlock()
	known := &v.known
	if s.Seats != nil && s.Seats.Name == v.cfg.Name && s.Seats.ClusterID != v.cfg.Abandoned {
		if known.ClusterID == "" && s.Leader != "" || !v.cfg.Recorded && slices.Contains(s.Seats.Predecessors, known.ClusterID) {
			// Keep the known epoch, because a successor on release 0.8.0 reports no epoch before its first
			// grant.
			highest := max(known.HighestEpoch, s.Seats.HighestEpoch)
			known.Lineage = s.Seats.Lineage
			known.HighestEpoch = highest
			known.Members = s.Seats.Voters
			known.Reached = false
		}
		works := s.Leader != "" && (s.Seats.Connected || len(s.Members) != 1) // an unconfirmed node elects itself, but grants nothing
		if works && s.Seats.ClusterID != known.ClusterID && !slices.Contains(known.Predecessors, s.ClusterID) {
			v.rivalAddr = s.Addr
			v.rivalSeen = time.Now()
		}
	}
	if s.ClusterID == "" || s.ClusterID != known.ClusterID {
		return
	}
	Raise(&known.Lineage, LineageOfNode(s))
	if s.Leader == "" {
		return
	}
	members := []string{s.Addr}
	for _, m := range s.Members {
		if m.Reachable || m.Unprobed {
			members = append(members, m.Addr)
		}
	}
	known.Members = Union(members)
	if !known.Reached { // the seats are those of the previous cluster
		known.Seated = nil
	}
	known.Reached = true
	known.LedAt = time.Now()
}

// FollowRecord makes the recorded cluster the known one, and reports whether it did. It does
// nothing if the replica has left the old cluster meanwhile.
func (v *View) FollowRecord(recorded httpapi.Lineage, old string) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.known.ClusterID != old {
		return false
	}
	others := slices.DeleteFunc(slices.Clone(recorded.Predecessors), func(id string) bool { return id == old })
	v.known.Lineage = recorded
	v.known.Reached = false
	v.known.Followed = true
	v.known.Predecessors = append([]string{old}, others[:min(len(others), wire.MaxPredecessors-1)]...)
	return true
}

// RaiseLimits raises the known largest TTL and highest epoch to at least those in limits.
func (v *View) RaiseLimits(limits httpapi.Lineage) {
	v.mu.Lock()
	defer v.mu.Unlock()
	Raise(&v.known.Lineage, limits)
}

// SetSeated replaces the addresses of the seats' holders.
func (v *View) SetSeated(addrs []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.known.Seated = Union(addrs)
}

// HasOtherStore reports whether another replica's cluster shares its history with this replica's, although
// their stores' records disagree. That is true for another environment that runs on a dump of the store. It is
// also true for a successor on the same store, until this replica reads the record again. It is false for a
// restored cluster, whose record still names this replica's cluster.
func (v *View) HasOtherStore(s httpapi.Status) bool {
	if !v.cfg.Recorded || s.Seats == nil || !s.Seats.AutoRecover {
		return false
	}
	own := v.Lineage()
	past := append([]string{own.ClusterID}, own.Predecessors...)
	related := slices.ContainsFunc(s.Seats.Predecessors, func(id string) bool { return slices.Contains(past, id) })
	return related && !slices.Contains(past, s.Seats.ClusterID) && s.Seats.Recorded != own.ClusterID
}

// NoteRival records the address of a second leader.
func (v *View) NoteRival(addr string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.rivalAddr = addr
	v.rivalSeen = time.Now()
}

// Rival returns the address of another working cluster with the same name, or "".
func (v *View) Rival() string {
	v.mu.Lock()
	defer v.mu.Unlock()
	if time.Since(v.rivalSeen) > rivalMemory {
		return ""
	}
	return v.rivalAddr
}

// Raise raises the largest TTL and the highest epoch of l to at least those of other.
func Raise(l *httpapi.Lineage, other httpapi.Lineage) {
	l.LargestTTLMillis = max(l.LargestTTLMillis, other.LargestTTLMillis)
	l.HighestEpoch = max(l.HighestEpoch, other.HighestEpoch)
}

// LineageOfNode returns what a node itself, and not its keeper, knows.
func LineageOfNode(s httpapi.Status) httpapi.Lineage {
	return httpapi.Lineage{ClusterID: s.ClusterID, Predecessors: s.Predecessors, LargestTTLMillis: s.LargestTTLMillis, HighestEpoch: s.HighestEpoch}
}

// Union returns the addresses of all lists, sorted and without repetitions.
func Union(lists ...[]string) []string {
	all := slices.Concat(lists...)
	slices.Sort(all)
	return slices.Compact(all)
}
