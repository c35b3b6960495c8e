package local

import (
	"cmp"
	"time"

	"example.com/tenure/internal/fleet/handover"
	"example.com/tenure/internal/fleet/lifecycle"
	"example.com/tenure/internal/fleet/load"
	"example.com/tenure/internal/fleet/state"
)

// This file reports what keeps tenants from moving. The replica calls its methods every few seconds.

const (
	// busyFor is how long a tenant counts as busy after its long work, so that a break between jobs does not hide them.
	busyFor = 30 * time.Second
	// reportAfter is how long a move has waited when the status begins to list it.
	reportAfter = time.Minute
)

// Busy returns the tenants that a move would disturb, because they have recently run a long request or job.
func (s *Tenants) Busy() (names []string) {
	isLong := func(q handover.Request) bool { return s.limits.IsLong(q) && q.Kind != handover.Subscription }
	now := time.Now()
	for info := range s.All() {
		p := s.lookup(info.Tenant).tenancy
		if p == nil {
			continue
		}
		if len(info.Running) > 0 && p.requests.contains(isLong) {
			p.busyAt = now
		}
		if now.Sub(p.busyAt) < busyFor {
			names = append(names, info.Tenant)
		}
	}
	return names
}

// A delay is the series of attempts to move one tenant away from this replica. The lock guards it.
type delay struct {
	since, last time.Time // An attempt was first and last seen at these times.
	to          string    // This owner was the latest target.
	cause       string
}

// DelayedMoves returns the moves that have waited for reportAfter, with their causes. The planner repeats
// a move within the time retry, unless it is no longer needed.
func (s *Tenants) DelayedMoves(retry time.Duration) (delayed []load.Problem) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	for t := range s.proposals.pending(s.table) {
		to, _ := t.Proposed()
		if to != nil && s.lookup(t.Name).IsOpen() && s.delays[t.Name] == nil {
			s.delays[t.Name] = &delay{since: now, last: now}
		}
	}
	for name, d := range s.delays {
		r := s.lookup(name)
		if r.Phase == lifecycle.Absent || now.Sub(d.last) > retry {
			delete(s.delays, name)
			continue
		}
		// Between attempts, the move counts as needed while its target has fewer tenants.
		needed := d.observe(r, s.table.Tenant(name), now) || s.exceeds(s.table.Peer(d.to))
		if needed && now.Sub(d.since) >= reportAfter {
			delayed = append(delayed, load.Problem{Tenant: name, Since: d.since.Unix(), Cause: d.cause})
		}
	}
	return delayed
}

// observe reports whether an attempt is under way, and records its target and why it waits.
func (d *delay) observe(r *record, t *state.Tenant, now time.Time) bool {
	to, _ := t.Proposed()
	switch {
	case r.tenancy == nil: // The tenant is being released, or reopens here.
		return false
	case r.Phase != lifecycle.Serving && r.Phase != lifecycle.Holding:
		d.cause = "a request, its Run or its Close has not returned"
	case r.Reason == lifecycle.Move || r.Reason == lifecycle.Shutdown:
		d.cause = cmp.Or(string(r.tenancy.closing.delay), "it waits for its requests, or for its turn to close")
	case to != nil:
		d.cause = cmp.Or(d.cause, "its target has not become ready for it")
	default:
		return false
	}
	d.last = now
	if to != nil {
		d.to = to.Owner
	}
	return true
}

// exceeds reports whether a move to another replica would even out the numbers of tenants. The caller holds the lock.
func (s *Tenants) exceeds(other *state.Peer) bool {
	return s.table.Takes(other) && len(s.table.Peer(s.Me).Tenants) > len(other.Tenants)+1
}
