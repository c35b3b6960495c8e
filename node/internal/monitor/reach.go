package monitor

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/identity"
	"example.com/tenure/node/internal/lifetime"
	"example.com/tenure/node/internal/pace"
	"example.com/tenure/node/internal/peers"
)

// reachCheck is how often a node evaluates its peers.
const reachCheck = lifetime.Grid

// watchReach gives up the leadership while this node is unreachable. It runs until the
// node stops.
func (m *Monitor) watchReach() {
	var warned bool
	for m.Life.Running() {
		m.Life.Pause(lifetime.OnGrid(reachCheck))
		unreachable := m.Raft.Unreachable()
		switch {
		case unreachable && !warned:
			m.Log.Warn("most voters cannot connect to this node, although it connects to them: check its firewall, proxy and advertised address", "addr", m.Membership.Addr())
		case !unreachable && warned:
			m.Log.Info("cleared the unreachable state")
		}
		warned = unreachable
		if unreachable && m.Raft.Leads() {
			m.giveWay()
		}
	}
}

// giveWay transfers the leadership to a voter that can replace this node, if there is one.
func (m *Monitor) giveWay() {
	heir := m.connectedVoter()
	if heir == "" {
		m.Life.Pause(peers.ProbeInterval) // the voters know more after their next probes
		return
	}
	id, _ := identity.SplitServerID(heir)
	m.Log.Warn("transferring the leadership because most voters cannot connect to this node", "to", id)
	ctx, cancel := context.WithTimeout(m.Life.Context(), m.Raft.TransferTime())
	defer cancel()
	// The new leader cannot reach this node either, so its loss of the leadership is all that it sees.
	if err := m.Raft.Transfer(ctx, id, 0); err != nil && m.Raft.Leads() {
		m.Log.Warn("cannot transfer the leadership", "to", id, "error", err)
	}
}

// connectedVoter returns the other voter that has working connections in both directions
// with the most voters, or "" if they are no majority. Such a voter can be elected, and
// is not unreachable itself, so the leadership does not move in circles.
func (m *Monitor) connectedVoter() raft.ServerID {
	var current []raft.Server
	for _, s := range m.Raft.Latest().Servers {
		if s.Suffrage == raft.Voter && time.Since(m.Raft.Current(s.ID)) < m.Raft.Timeouts().Election {
			current = append(current, s)
		}
	}
	reaches := m.askReach(current)
	var best raft.ServerID
	most := m.Raft.Voters() / 2
	for i, s := range current {
		connected := 1 // itself
		for j := range current {
			if reaches[i][j] && reaches[j][i] {
				connected++
			}
		}
		if connected > most {
			best = s.ID
			most = connected
		}
	}
	return best
}

// askReach asks each server whether it has recently reached each other one.
func (m *Monitor) askReach(servers []raft.Server) [][]bool {
	ctx, cancel := context.WithTimeout(m.Life.Context(), max(pace.CallTimeout(m.ElectionTimeout), m.Raft.Timeouts().Election))
	defer cancel()
	reaches := make([][]bool, len(servers))
	var asked sync.WaitGroup
	for i, from := range servers {
		reaches[i] = make([]bool, len(servers))
		for j, to := range servers {
			if i == j {
				continue
			}
			asked.Go(func() {
				var silence time.Duration
				err := m.Conns.Ask(ctx, string(from.Address), wire.OpSilence, to.ID, &silence)
				reaches[i][j] = err == nil && silence < peers.ResponseGap
			})
		}
	}
	asked.Wait()
	return reaches
}
