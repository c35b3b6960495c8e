package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"example.com/tenure/internal/wire"
)

// checkRestoredTwice refuses to start beside a cluster that was restored from a backup of
// the same one: both would grant. At least one finds the other, since each listens before it
// looks. One that has run is waited for, and one that never did gives way, for good: else it
// would start as soon as the other is away for a moment. Of two that never ran that is the
// one with the lower cluster id.
func (n *Node) checkRestoredTwice(ctx context.Context) error {
	self := n.identity()
	if len(self.Predecessors) == 0 {
		return nil
	}
	newcomer, patience := self.Addr == restoredAddr, 6*surveyTimeout
	if newcomer { // still longer than one that gives way takes to look and to end
		patience = 4 * surveyTimeout
	}
	var others sync.Map
	for begun := time.Now(); ; pause(ctx, bootstrapPoll) {
		n.lookBeside(ctx, self, &others)
		var other *wire.Hello
		for _, found := range others.Range {
			if other == nil || !other.HasRun {
				other = found.(*wire.Hello)
			}
		}
		if other == nil || ctx.Err() != nil { // then not all were asked
			return ctx.Err()
		}
		if newcomer && (other.HasRun || self.ClusterID < other.ClusterID) || time.Since(begun) >= patience {
			var err error
			if newcomer { // also if the other has fallen silent: the next start would know nothing of it
				err = n.changeIdentity(func(i *identity) error { i.Removed = true; return nil })
			}
			return errors.Join(err, fmt.Errorf("two clusters were restored from backups of one: %s, which this node's data is of, and %s, to which %s belongs; of the two only one may run: "+
				"to let this node join the other one, empty its data folder and start it with the same flags; if neither starts any more, restore again, on one node only", self.ClusterID, other.ClusterID, other.NodeID))
		}
	}
}

// lookBeside notes, by address, the nodes that the config names and that belong to another
// cluster with a predecessor of this one's. One that was seen has gone when somebody else
// is there, or nobody takes a connection: one that doesn't answer may still be there.
func (n *Node) lookBeside(ctx context.Context, self identity, others *sync.Map) {
	var visits sync.WaitGroup
	for _, addr := range n.cfg.addrs() {
		visits.Go(func() {
			_, err := n.lookAt(ctx, addr)
			var refused *wire.Refused
			answered := errors.As(err, &refused)
			switch {
			case answered && refused.Code == wire.CodeOtherCluster && !slices.Contains(self.Predecessors, refused.Peer.ClusterID) && // an old node gives way itself
				slices.ContainsFunc(self.Predecessors, func(cluster string) bool { return slices.Contains(refused.Peer.Predecessors, cluster) }):
				others.Store(addr, &refused.Peer)
			case answered || err == nil || errors.Is(err, syscall.ECONNREFUSED):
				others.Delete(addr)
			}
		})
	}
	visits.Wait()
}
