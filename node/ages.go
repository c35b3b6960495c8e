package node

import (
	"context"
	"errors"
	"sync"
	"time"

	"example.com/tenure/internal/machine"
	"example.com/tenure/internal/wire"
)

// learnInterval is how often a node looks whom it still has to ask for ages.
const learnInterval = 250 * time.Millisecond

var errNotCaughtUp = errors.New("it has not applied the cluster's log yet")

// learnAges asks the other members for how long they have seen each grant,
// whenever this node has not seen them itself, or late: after a start, after a
// snapshot that replaced its state, and once it has caught up after it was cut off.
// Otherwise each of these would give tenures their TTL anew, and nodes that restart
// one after the other would keep a dead holder's key for ever. Who doesn't answer is
// asked again, for as long as any grant of before can last. It runs until the node stops.
func (n *Node) learnAges() {
	var since time.Duration
	var asked *sync.Map // the members that have answered, or are about to
	for n.ctx.Err() == nil {
		if now := n.steadySince(); asked == nil || now != since {
			since, asked = now, &sync.Map{}
			asked.Store(n.identity().serverID(), true)
		}
		if n.cfg.Clock.Now()-since < n.largestTTL() {
			n.learnFrom(asked)
		}
		pause(n.ctx, onGrid(learnInterval))
	}
}

// steadySince returns from when on this node has seen each grant itself, and in time.
func (n *Node) steadySince() time.Duration {
	return max(n.machine.Since(), n.fresh.steadySince(n.machine.Applied()))
}

// learnFrom asks all other members, and waits for none of them: a host that is off takes
// seconds not to answer.
func (n *Node) learnFrom(asked *sync.Map) {
	for _, s := range n.latest().Servers {
		if _, before := asked.LoadOrStore(s.ID, true); before {
			continue
		}
		n.background.start(func() {
			if n.askAges(n.ctx, string(s.Address)) != nil {
				asked.Delete(s.ID)
			}
		})
	}
}

// agesFor answers who asks for ages. A node that has yet to catch up would leave out what it
// has not applied, and not be asked again.
func (n *Node) agesFor(from uint32) machine.Ages {
	if n.age() < 0 {
		return machine.Ages{}
	}
	return n.machine.Ages(from)
}

// askAges takes in all ages that a member knows. Only where the log is the same
// does an index stand for the same grants.
func (n *Node) askAges(ctx context.Context, addr string) error {
	for from := uint32(0); ; {
		var page machine.Ages
		if err := n.conns.Ask(ctx, addr, wire.OpAges, from, &page); err != nil {
			return err
		}
		if page.Cluster != n.identity().ClusterID {
			return errNotCaughtUp
		}
		n.machine.Learn(page)
		if from = page.Next; from == 0 {
			break
		}
	}
	if s := n.sequencer.Load(); s != nil {
		s.Reconsider()
	}
	return nil
}
