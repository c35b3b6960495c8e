package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/identity"
	"example.com/tenure/node/internal/lifetime"
)

// checkRestoredTwice returns an error if another running cluster was restored from a backup of the
// same cluster as this one, because both would grant the same keys. Each node listens before it
// checks, so at least one of them finds the other.
//
// A node that has never run yields to one that has. If neither has run, the node with the lower
// cluster ID yields. It yields permanently, or it could start during a brief outage of the other
// cluster. A node that does not yield waits for the other to stop, and fails after a timeout.
func (m *Membership) checkRestoredTwice(ctx context.Context) error {
	self := m.self.Get()
	if len(self.Predecessors) == 0 || m.cfg.Arbiter != nil {
		return nil
	}
	newcomer, patience := self.Addr == identity.RestoredAddr, 6*surveyTimeout
	if newcomer { // This is still longer than the other node needs to check and to yield.
		patience = 4 * surveyTimeout
	}
	var others sync.Map
	for begun := time.Now(); ; lifetime.Pause(ctx, bootstrapPoll) {
		m.lookBeside(ctx, self, &others)
		var other *wire.Hello
		for _, found := range others.Range {
			if other == nil || !other.HasRun {
				other = found.(*wire.Hello)
			}
		}
		if other == nil || ctx.Err() != nil { // After a cancellation, the check may be incomplete.
			return ctx.Err()
		}
		if newcomer && (other.HasRun || self.ClusterID < other.ClusterID) || time.Since(begun) >= patience {
			var err error
			if newcomer { // Yield even if the other node is now silent, because the next start would not know of it.
				err = m.self.Change(func(i *identity.Identity) error { i.Removed = true; return nil })
			}
			return errors.Join(err, fmt.Errorf("two clusters were restored from backups of one: %s (this node) and %s (node %s); only one may run: "+
				"to let this node join the other one, empty its data directory and start it with the same flags; if neither starts any more, restore again, on one node only", self.ClusterID, other.ClusterID, other.NodeID))
		}
	}
}

// lookBeside contacts Config.Addrs, and stores in others, by address, each node of another cluster
// that shares a predecessor with this one. It deletes an entry only if a different node responds at
// that address, or if the connection is refused. A node that is merely silent may still be running.
func (m *Membership) lookBeside(ctx context.Context, self identity.Identity, others *sync.Map) {
	var visits sync.WaitGroup
	for _, addr := range m.cfg.Addrs() {
		visits.Go(func() {
			_, err := m.lookAt(ctx, addr)
			var refused *wire.Refused
			answered := errors.As(err, &refused)
			switch {
			case answered && refused.Code == wire.CodeOtherCluster && !slices.Contains(self.Predecessors, refused.Peer.ClusterID) && // A predecessor's node stops itself.
				!slices.Contains(refused.Peer.Predecessors, self.ClusterID) && // This node stops for a successor in Succeeded.
				slices.ContainsFunc(self.Predecessors, func(cluster string) bool { return slices.Contains(refused.Peer.Predecessors, cluster) }):
				others.Store(addr, &refused.Peer)
			case answered || err == nil || wire.IsRefused(err):
				others.Delete(addr)
			}
		})
	}
	visits.Wait()
}

// ErrSuperseded stops a node that has met a cluster restored from a backup of its own.
var ErrSuperseded = errors.New("this node's cluster was superseded by a restore")

func supersededError(i identity.Identity) error {
	return fmt.Errorf("%w: cluster %s was restored from a backup of this node's cluster %s, and only one may run; "+
		"empty the data directory to join the restored cluster, or stop that cluster permanently and start this node with --abandoned-restore %[2]s (Config.AbandonedRestore)",
		ErrSuperseded, i.SupersededBy, i.ClusterID)
}

// Succeeded stops this node, also across restarts, if the peer at a member's
// address belongs to a cluster restored from a backup of this one. Both clusters
// would grant the same keys.
func (m *Membership) Succeeded(peer wire.Hello) {
	self := m.self.Get()
	if !slices.Contains(peer.Predecessors, self.ClusterID) || m.cfg.Arbiter != nil {
		return
	}
	self.SupersededBy = peer.ClusterID
	err := m.self.Change(func(i *identity.Identity) error { i.SupersededBy = peer.ClusterID; return nil })
	m.life.Fail(errors.Join(supersededError(self), err))
}

// checkSuperseded refuses to start a superseded node, unless the operator has
// abandoned the restored cluster.
func (m *Membership) checkSuperseded() error {
	switch self := m.self.Get(); self.SupersededBy {
	case "":
		return nil
	case m.cfg.AbandonedRestore:
		m.log.Warn("resuming after an abandoned restore", "abandoned_cluster", self.SupersededBy)
		return m.self.Change(func(i *identity.Identity) error { i.SupersededBy = ""; return nil })
	default:
		return supersededError(self)
	}
}
