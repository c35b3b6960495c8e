package monitor

import (
	"context"
	"errors"
	"sync"
	"time"

	"example.com/tenure/internal/machine"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/lifetime"
)

// learnInterval is how often a node checks which peers it still has to ask for ages.
const learnInterval = lifetime.Grid

var errNotCaughtUp = errors.New("it has not applied the cluster's log yet")

// learnAges asks the other members how long they have known each grant. It does so whenever
// this node may have seen grants late: after a start, a snapshot installation or a partition.
// Otherwise each of these would restart every TTL, and rolling restarts could keep a dead
// holder's key indefinitely. A member that does not respond is asked again for up to the
// largest TTL. learnAges runs until the node stops.
func (m *Monitor) learnAges() {
	var since time.Duration
	var asked *sync.Map // the members that have answered, or are about to
	for m.Life.Running() {
		if now := m.Raft.SteadySince(); asked == nil || now != since {
			since, asked = now, &sync.Map{}
			asked.Store(m.Self.Get().ServerID(), true)
		}
		if m.Clock.Now()-since < m.Raft.LargestTTL() {
			m.learnFrom(asked)
		}
		m.Life.Pause(lifetime.OnGrid(learnInterval))
	}
}

// learnFrom asks all other members in the background, because a request to a failed host takes
// seconds.
func (m *Monitor) learnFrom(asked *sync.Map) {
	for _, s := range m.Raft.Latest().Servers {
		if _, before := asked.LoadOrStore(s.ID, true); before {
			continue
		}
		m.Life.Go(func() {
			if m.askAges(m.Life.Context(), string(s.Address)) != nil {
				asked.Delete(s.ID)
			}
		})
	}
}

// AgesFor returns a page of ages for a peer. A node that has not caught up returns none,
// because the peer would accept an incomplete list and not ask again.
func (m *Monitor) AgesFor(from uint32) machine.Ages {
	if m.Raft.Age() < 0 {
		return machine.Ages{}
	}
	return m.Machine.Ages(from)
}

// askAges learns all ages that a member knows. An index identifies the same grants only within
// one cluster.
func (m *Monitor) askAges(ctx context.Context, addr string) error {
	for from := uint32(0); ; {
		var page machine.Ages
		if err := m.Conns.Ask(ctx, addr, wire.OpAges, from, &page); err != nil {
			return err
		}
		if page.Cluster != m.Self.Get().ClusterID {
			return errNotCaughtUp
		}
		m.Machine.Learn(page)
		if from = page.Next; from == 0 {
			break
		}
	}
	if s := m.Raft.Sequencer(); s != nil {
		s.Reconsider()
	}
	return nil
}
