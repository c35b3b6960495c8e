package local

import (
	"time"

	"example.com/tenure/internal/fleet/lifecycle"
)

// This file lets finite requests finish in a planned move, as http.Server.Shutdown does. The tenant
// holds new requests meanwhile. Every request is finite unless it is a subscription or background
// work. The caller of every unexported method holds the lock.

// FinishTime is the age up to which a planned move lets a finite request run, with default
// settings. It leaves a request of 15 s time to send its response.
const FinishTime = 15*time.Second + 500*time.Millisecond

// isFinite reports whether a request is expected to end without a cancellation.
func (r *request) isFinite() bool { return !r.subscribes && !IsBackground(r.ctx.Context) }

// mayBePoll reports whether a request is a read that has sent nothing, and would notice a
// cancellation. It can run again on the next owner, and may be waiting for a request that is held.
func (r *request) mayBePoll() bool { return r.repeatable.Load() && !r.responds }

// isLongRequest reports whether a finite request would make a move pause its tenant noticeably.
func (s *Tenants[T]) isLongRequest(q *request) bool {
	return time.Since(q.began) >= s.limits.longWork && q.isFinite()
}

// mayPause reports whether held requests wait for longer than Patience. Otherwise a move that
// waited for one long request would fail many short ones.
func (s *Tenants[T]) mayPause() bool { return s.Patient && s.table.AllAwaitMoves() }

// mayFinish returns a function that reports whether a held tenant still waits for a request.
func (s *Tenants[T]) mayFinish(r *record[T]) func(*request) bool {
	held := time.Since(r.tenancy.closing.held)
	inTime, oldest := held < s.limits.grace, s.limits.grace // the held requests wait only for Patience
	if s.mayPause() {
		inTime = inTime || held < FinishTime+s.limits.reliefAny+s.earlyHold(r) && s.drainLeft() > s.limits.handOver
		oldest = FinishTime + s.Grace
	}
	waits := inTime && s.isPlanned(r)
	// A long poll gives way to waiting requests. Later in the hold, a slow read would lose too much work.
	contended := r.waiters.requests > 0 && held < s.limits.grace+2*s.limits.moment
	decided := time.Now().Add(-s.sinceDecision(r.tenancy.closing))
	return func(q *request) bool {
		return waits && !s.hangs(q, decided) && time.Since(q.began) < oldest && q.isFinite() && !(contended && q.mayBePoll())
	}
}

// earlyHold returns how long before the end of Config.Grace a tenant holds new requests. It is 0
// unless the tenant has just finished a request that needed about FinishTime or more. Another such
// request could otherwise begin too late.
func (s *Tenants[T]) earlyHold(r *record[T]) time.Duration {
	if !s.mayPause() {
		return 0
	}
	return min(max(r.tenancy.requests.longestFinished()*5/4-FinishTime, 0), s.Grace/2)
}

// hasTimeToServe reports whether the deadline of a drain leaves FinishTime to a request that
// begins soon.
func (s *Tenants[T]) hasTimeToServe() bool {
	return s.drainLeft() > s.limits.longWork+s.limits.reliefAny+FinishTime+s.limits.handOver
}

// servesLateArrivals reports whether a tenant with a long request is still served in the first seconds
// of a drain, while a load balancer may still send requests here. A request that was held would only
// begin after the long one, and might not end before this replica exits.
func (s *Tenants[T]) servesLateArrivals(r *record[T]) bool {
	early := s.mayPause() && s.leaving() && time.Since(s.leftAt) < s.limits.grace
	return early && s.hasTimeToServe() && s.isPlanned(r) && r.tenancy.requests.contains(s.isLongRequest)
}

// WithLongRequests returns the tenants that a move would pause, because they run a long request.
func (s *Tenants[T]) WithLongRequests() (names []string) {
	for info := range s.All() {
		if info.Phase == lifecycle.Serving && len(info.Running) > 0 && s.lookup(info.Tenant).tenancy.requests.contains(s.isLongRequest) {
			names = append(names, info.Tenant)
		}
	}
	return names
}
