package planner

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/placement"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// A move is a step of a plan that waits to be proposed.
type move struct {
	tenant string
	epoch  uint64 // of the tenure that it ends
	to     string // an owner
	why    placement.Reason
}

// A proposal is a move that the planner has proposed and that is not over.
type proposal struct {
	lease *holder.Lease // of the key that says so
	epoch uint64        // of the tenure that it ends
	to    string        // an owner: a peer is one table's, and there is a new table whenever the watch falls behind
	why   placement.Reason
	since time.Time
	ready time.Time // since when only the owner is awaited; zero before
}

// ownerWait is how long a proposal that waits only for the tenant's owner counts
// toward the window. Long requests at the owner put no load on the target.
const ownerWait = 200 * time.Millisecond

const (
	// A target's window grows by one for each fastPerPlace moves that take less than
	// fastMove, up to maxWindow, so that a large drain shares its commits.
	fastMove     = 500 * time.Millisecond
	fastPerPlace = 16
	maxWindow    = 512
)

// window returns how many tenants may be on their way to a replica.
func (p *Planner) window(to string) int { return min(mostMoving+p.fast[to]/fastPerPlace, maxWindow) }

// adapt widens a target's window after a fast move, and narrows it otherwise.
func (p *Planner) adapt(m proposal, moved bool) {
	if len(p.backlog[m.to]) == 0 {
		delete(p.fast, m.to)
	} else if moved && time.Since(m.since) < fastMove {
		p.fast[m.to] = min(p.fast[m.to]+1, maxWindow*fastPerPlace)
	} else {
		p.fast[m.to] = max(p.fast[m.to]-fastPerPlace/2, 0) // a whole slow window halves it
	}
}

// nextMoves takes as many moves from the backlog as may start now. Its cost does
// not depend on the number of tenants.
func (p *Planner) nextMoves() (next []move) {
	moving := make(map[string]int)
	for _, m := range p.proposed {
		if m.ready.IsZero() || time.Since(m.ready) < ownerWait {
			moving[m.to]++
		}
	}
	p.WithTable(func(table *state.Table) {
		for to, queue := range p.backlog {
			for ; len(queue) > 0 && moving[to] < p.window(to); queue = queue[1:] {
				if t := table.Lookup(queue[0].tenant); t != nil && t.Epoch == queue[0].epoch && t.Served() {
					next = append(next, queue[0])
					moving[to]++
				}
			}
			p.backlog[to] = queue
			if len(queue) == 0 {
				delete(p.backlog, to)
			}
		}
	})
	return next
}

// propose publishes the next moves. The next plan repeats those that fail.
func (p *Planner) propose(ctx context.Context) {
	moves := p.nextMoves()
	if len(moves) == 0 || ctx.Err() != nil { // a leaving planner lets the next one move its tenants
		return
	}
	keys := make([]string, len(moves))
	for i, m := range moves {
		keys[i] = p.Keys.Plan(m.to, m.tenant, string(m.why))
	}
	ctx, cancel := context.WithTimeout(ctx, p.Work.TTL)
	defer cancel()
	var over []*holder.Lease
	for i, r := range p.Holder.AcquireMany(ctx, keys, task.Sign) {
		if r.Err != nil {
			p.Logger.Debug("failed to propose a move", "key", r.Key, "error", r.Err)
			continue
		}
		m := moves[i]
		if before, ok := p.proposed[m.tenant]; ok { // to a replica that has stopped since
			over = append(over, before.lease)
		}
		p.proposed[m.tenant] = proposal{lease: r.Lease, epoch: m.epoch, to: m.to, why: m.why, since: time.Now()}
	}
	p.Work.ReleaseAll(over)
}

// settleMoves ends the proposals that have come true, and those that won't.
func (p *Planner) settleMoves() {
	maps.DeleteFunc(p.kept, func(_ string, proposed time.Time) bool { return time.Since(proposed) > 2*(p.MoveTime+p.Quiet) })
	var over []*holder.Lease
	p.WithTable(func(table *state.Table) {
		busy := sync.OnceValue(table.WithLongRequests)
		for name, m := range p.proposed {
			t, to := table.Tenant(name), table.Peer(m.to)
			// The target keeps waiting without the proposal, but then makes no second attempt.
			kept := m.why == placement.Balance && !m.ready.IsZero() && time.Since(m.since) > p.MoveTime/2 && busy()(name)
			if kept {
				p.kept[name] = m.since
			}
			if kept || t.Epoch != m.epoch || t.Abandoned() || !table.Takes(to) || to.Full || t.Retired || slices.Contains(t.Barred, to) || m.lease.Err() != nil || time.Since(m.since) > p.MoveTime {
				delete(p.proposed, name)
				p.adapt(m, t.Owner == to)
				over, p.moved = append(over, m.lease), true
			} else if m.ready.IsZero() && t.WantedBy(m.to) {
				m.ready = time.Now()
				p.proposed[name] = m
			}
		}
	})
	p.Work.ReleaseAll(over)
}
