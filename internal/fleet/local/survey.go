package local

import (
	"cmp"
	"time"

	"example.com/tenure/internal/fleet/handover"
	"example.com/tenure/internal/fleet/lifecycle"
	"example.com/tenure/internal/fleet/load"
	"example.com/tenure/internal/fleet/placement"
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
	since, last time.Time        // The move was first and last seen to be wanted at these times.
	to          string           // This owner was the latest target.
	why         placement.Reason // The latest proposal had this reason.
	cause       string
}

// DelayedMoves returns the moves that have waited for reportAfter, with their causes. The planner repeats
// a move within the time retry, unless it is no longer needed.
func (s *Tenants) DelayedMoves(retry time.Duration) (delayed []load.Problem) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	evens := s.table.Evens(now)
	for t := range s.proposals.pending(s.table) {
		to, _ := t.Proposed()
		if to != nil && !s.isMe(to) && s.lookup(t.Name).IsOpen() && s.delays[t.Name] == nil {
			s.delays[t.Name] = &delay{since: now, last: now}
		}
	}
	for name, d := range s.delays {
		r := s.lookup(name)
		if r.Phase == lifecycle.Absent || now.Sub(d.last) > retry {
			delete(s.delays, name)
			continue
		}
		needed := d.observe(r, s.table.Tenant(name), now) || s.repeats(name, d, evens)
		if needed && now.Sub(d.since) >= reportAfter {
			delayed = append(delayed, load.Problem{Tenant: name, Since: d.since.Unix(), Cause: d.cause})
		}
	}
	return delayed
}

// observe reports whether an attempt is under way, and records its target and why it waits.
func (d *delay) observe(r *record, t *state.Tenant, now time.Time) bool {
	to, why := t.Proposed()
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
		d.why = why
	}
	return true
}

// repeats reports whether a move is still needed between two attempts. The caller holds the lock.
func (s *Tenants) repeats(name string, d *delay, evens func(tenant string, from, to *state.Peer) bool) bool {
	me, to := s.table.Peer(s.Me), s.table.Peer(d.to)
	follows := d.why == placement.Affinity && s.follower != nil && s.follower.steady
	return s.table.Takes(to) && (follows || s.table.Vacates(me) != "" || evens(name, me, to))
}

// follow updates a move for affinity, because the tenant's requests have settled on the replica entry. Long
// requests can prevent further proposals for any time, and the move is still wanted meanwhile.
func (d *delay) follow(entry, me string, now time.Time) {
	if entry == me {
		d.why = ""
		return
	}
	d.to = entry
	d.last = now
}
