package local

import (
	"time"

	"example.com/tenure/internal/fleet/lifecycle"
	"example.com/tenure/internal/fleet/placement"
)

// This file implements Config.Grace. A tenant with long requests stays in the phase Serving
// until they have finished. If a request turns out to be long only after the tenant is held,
// the tenant is served again. The caller of every method that takes no request holds the lock.

// sinceDecision returns how long a tenant has had a reason to close. A drain decides for all
// tenants, so that long requests cost it one grace period.
func (s *Tenants[T]) sinceDecision(c *closing) time.Duration {
	if s.leaving() {
		return max(time.Since(c.wanted), time.Since(s.leftAt))
	}
	return time.Since(c.wanted)
}

// graceLeft returns how much of Config.Grace an open tenant has left. Only a planned close
// of a healthy tenant has any.
func (s *Tenants[T]) graceLeft(r *record[T]) time.Duration {
	if s.Grace == 0 || !s.isPlanned(r) {
		return 0
	}
	return max(s.Grace-s.sinceDecision(r.tenancy.closing), 0)
}

// isPlanned reports whether an open tenant closes although it and its replica are healthy.
func (s *Tenants[T]) isPlanned(r *record[T]) bool {
	wanted := r.Reason == lifecycle.Move && s.table.Tenant(r.name).Taker.Runs()
	if !wanted && r.Reason != lifecycle.Shutdown || s.stopped() || r.tenancy.gate() != lifecycle.Held {
		return false
	}
	why := s.table.Vacates(s.table.Peer(s.Me))
	return why == "" || why == placement.Leaving || why == placement.Cordoned
}

// awaitsLongWork reports whether an open tenant is served while its close waits for a running request.
func (s *Tenants[T]) awaitsLongWork(r *record[T]) bool {
	return s.graceLeft(r) > s.earlyHold(r) && r.tenancy.requests.contains(s.isLongWork) || s.servesLateArrivals(r)
}

// isLongWork reports whether a request takes too long to hold other requests for, and does
// not count as hung.
func (s *Tenants[T]) isLongWork(q *request) bool {
	return time.Since(q.began) >= s.limits.longWork && !s.hangs(q, time.Now()) && s.isWork(q)
}

// hangs reports whether a request counts as hung at the given time.
func (s *Tenants[T]) hangs(q *request, at time.Time) bool {
	return q.sent.IsZero() && s.HungAfter > 0 && at.Sub(q.began) >= max(s.HungAfter, q.timeout)
}

// isWork is false for an idle WebSocket.
func (s *Tenants[T]) isWork(q *request) bool {
	idle := s.SocketIdle > 0 && q.socket.Load() && !q.sent.IsZero() && time.Since(q.sent) >= s.SocketIdle
	return !idle
}

// startsJobs reports whether an open tenant may start alarms and jobs. Those that become due
// in the second half of the grace period wait for the next owner, so that they are not cut off.
func (s *Tenants[T]) startsJobs(r *record[T]) bool {
	left := s.graceLeft(r)
	return r.Phase == lifecycle.Serving && (left == 0 || left > s.Grace/2)
}
