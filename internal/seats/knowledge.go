package seats

import (
	"context"
	"fmt"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/route"
	"example.com/tenure/internal/wire"
)

// knowledge is what a replica has learned about its cluster. Its slices are never modified.
type knowledge struct {
	httpapi.Lineage
	members  []string // the addresses of those that responded last
	seated   []string // the addresses of the seats' holders
	seeds    []string // resolved
	surveyed survey
	ledAt    time.Time // when the cluster was created here, or a node last reported a leader

	recorded      string    // the cluster in the store's record, at the last read or write
	recordedSince time.Time // when the replica first saw that cluster in the record
	custody       string    // what automatic recovery waits for, or ""

	wrongAddr error // why the derived address is unusable
	lastErr   error // of an attempt to reach a voter, or to be reached by one

	rivalAddr string
	rivalSeen time.Time
}

func largestTTL(l httpapi.Lineage) time.Duration {
	return time.Duration(l.LargestTTLMillis) * time.Millisecond
}

// raise gives l the higher limits of both.
func raise(l *httpapi.Lineage, other httpapi.Lineage) {
	l.LargestTTLMillis = max(l.LargestTTLMillis, other.LargestTTLMillis)
	l.HighestEpoch = max(l.HighestEpoch, other.HighestEpoch)
}

// lineageOfNode returns what a node itself, and not its keeper, knows.
func lineageOfNode(s httpapi.Status) httpapi.Lineage {
	return httpapi.Lineage{ClusterID: s.ClusterID, Predecessors: s.Predecessors, LargestTTLMillis: s.LargestTTLMillis, HighestEpoch: s.HighestEpoch}
}

// Lineage returns the replica's cluster. Its ID is empty while the replica knows none.
func (k *Keeper) Lineage() httpapi.Lineage {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.known.Lineage
}

// adopt makes the cluster of the replica's own node the known one.
func (k *Keeper) adopt(own httpapi.Status) {
	k.mu.Lock()
	if own.ClusterID != "" && own.ClusterID != k.known.ClusterID {
		k.known.Lineage = lineageOfNode(own)
		k.known.ledAt = time.Now()
	}
	if own.ClusterID != "" {
		k.known.members = []string{own.Addr}
	}
	k.mu.Unlock()
	k.save()
}

// learn reads a replica's status. A replica adopts the first working cluster with its name,
// and leaves that only for one that was recovered from it. With automatic recovery, only the
// store's record can show that.
func (k *Keeper) learn(s httpapi.Status) {
	k.mu.Lock()
	defer k.mu.Unlock()
	known := &k.known
	if s.Seats != nil && s.Seats.Name == k.cfg.Name && s.Seats.ClusterID != k.cfg.Node.AbandonedRestore {
		if known.ClusterID == "" && s.Leader != "" || !k.recorded() && slices.Contains(s.Seats.Predecessors, known.ClusterID) {
			known.Lineage = s.Seats.Lineage
			known.members = s.Seats.Voters
		}
		if s.Leader != "" && s.Seats.ClusterID != known.ClusterID && !slices.Contains(known.Predecessors, s.ClusterID) {
			known.rivalAddr = s.Addr
			known.rivalSeen = time.Now()
		}
	}
	if s.ClusterID == "" || s.ClusterID != known.ClusterID {
		return
	}
	raise(&known.Lineage, lineageOfNode(s))
	if s.Leader == "" {
		return
	}
	members := []string{s.Addr}
	for _, m := range s.Members {
		if m.Reachable || m.Unprobed {
			members = append(members, m.Addr)
		}
	}
	known.members = sorted(members)
	known.ledAt = time.Now()
}

func (k *Keeper) learnFromNode(own tenure.Status) { k.learn(httpapi.StatusOf(own)) }

func sorted(lists ...[]string) []string {
	all := slices.Concat(lists...)
	slices.Sort(all)
	return slices.Compact(all)
}

// save stores the lineage, so that a restarted spare refuses an init and can start a recovery.
// After a failure, the next call tries again. The caller has the turn.
func (k *Keeper) save() {
	l := k.Lineage()
	const unsavedEpochs = 1 << 16 // well within a recovery's margin
	if l.ClusterID == k.saved.ClusterID && l.LargestTTLMillis == k.saved.LargestTTLMillis && l.HighestEpoch < k.saved.HighestEpoch+unsavedEpochs {
		return
	}
	if err := k.dir.save(l); err != nil {
		k.log.Debug("cannot record the cluster", "error", err)
		return
	}
	k.saved = l
}

// voters returns the addresses of the members, and of the replicas that are about to join.
func (k *Keeper) voters() []string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return sorted(k.known.members, k.known.seated)
}

// Referral implements [httpapi.Keeper]. It is nil until the replica's own client is pinned, which
// could otherwise follow it to a voter's former address, and to another cluster there.
func (k *Keeper) Referral() *wire.Referral {
	if !k.directed.Load() {
		return nil
	}
	return k.referral()
}

func (k *Keeper) referral() *wire.Referral {
	l := k.Lineage()
	voters := k.voters()
	if k.node.Load() == nil || l.ClusterID == "" || len(voters) == 0 {
		return nil
	}
	return &wire.Referral{ClusterID: l.ClusterID, Predecessors: l.Predecessors, Voters: voters}
}

// Nodes implements [httpapi.Keeper]. During a recovery, any seed may start a rival cluster.
func (k *Keeper) Nodes() []string {
	addrs := k.voters()
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, s := range slices.Concat(k.known.surveyed.replicas, k.known.surveyed.fixed) {
		if s.ClusterID != "" {
			addrs = append(addrs, s.Addr)
		}
	}
	if k.operating {
		return sorted(addrs, k.known.seeds)
	}
	return sorted(addrs)
}

// follow directs the client to the voters as soon as the seats show them. It needs no DNS.
func (k *Keeper) follow(context.Context) {
	b, connected := k.bench()
	k.mu.Lock()
	var seated []string
	for _, s := range b {
		raise(&k.known.Lineage, httpapi.Lineage{LargestTTLMillis: s.largestTTL.Milliseconds(), HighestEpoch: s.epoch})
		if !s.vacant() && s.addr != "" {
			seated = append(seated, s.addr)
		}
	}
	if connected {
		k.known.seated = sorted(seated)
	}
	k.mu.Unlock()
	if to := k.referral(); to != nil {
		route.PoolOf(k.client).Direct(to)
		k.directed.Store(true)
	}
}

// checkRival refuses to start beside an unrelated cluster with the same name, unless the
// replica's own cluster works too.
func (k *Keeper) checkRival(cluster string, predecessors []string) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	var rival error
	for _, s := range k.known.surveyed.replicas {
		switch {
		case s.Leader == "" || slices.Contains(slices.Concat(predecessors, k.known.Predecessors), s.ClusterID):
		case s.ClusterID == cluster:
			return nil
		default:
			rival = fmt.Errorf("%s belongs to cluster %s, but cluster %s runs under the name %q at %s: only one may run, so empty the directory to join that one",
				k.dir, cluster, s.ClusterID, k.cfg.Name, s.Addr)
		}
	}
	return rival
}

// rivalMemory is how long a replica reports a rival, which not every sample of the seeds shows.
const rivalMemory = 2 * time.Minute

// rival describes another working cluster with the same name, or returns "".
func (k *Keeper) rival() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	if time.Since(k.known.rivalSeen) > rivalMemory {
		return ""
	}
	return fmt.Sprintf("another cluster runs under the name %q at %s, so keys can have two owners; stop the replicas of one, and empty their directories", k.cfg.Name, k.known.rivalAddr)
}
