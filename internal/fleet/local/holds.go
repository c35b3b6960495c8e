package local

import (
	"slices"
	"time"

	"example.com/tenure/internal/fleet/handover"
	"example.com/tenure/internal/fleet/lifecycle"
)

// roomForHolds is the fraction of the waiting room above which no optional move begins.
const roomForHolds = 0.25

// holds shares the waiting room among the holds of optional moves, which can still be lifted. If the room
// fills, all of them are lifted, and half as many may then run concurrently. Each hold that succeeds raises
// that limit by one. The lock guards it.
type holds struct {
	active []*closing // The oldest hold comes first.
	limit  int
}

func (h *holds) begin(c *closing) { h.active = append(h.active, c) }

func (h *holds) has(c *closing) bool { return slices.Contains(h.active, c) }

func (h *holds) end(c *closing) {
	if i := slices.Index(h.active, c); i >= 0 {
		h.active = slices.Delete(h.active, i, i+1)
	}
}

// review follows the decision for a held tenant.
func (h *holds) review(c *closing, reason handover.Reason, d handover.Decision) {
	switch {
	case reason != handover.Optional:
		h.end(c)
	case d.Action == handover.Close || d.Action == handover.Cancel:
		h.end(c)
		h.limit = min(h.limit+1, maxClosing)
	case d.Delay == handover.ForRoom && !c.crowded:
		h.limit = max(len(h.active)/2, 1)
		for _, other := range h.active {
			other.crowded = true
		}
	}
}

// describePauses adds what only an optional move depends on. The caller holds the lock.
func (s *Tenants) describePauses(t *handover.Tenant, r *record) {
	p, active := r.tenancy, s.holds.active
	t.Paused = r.pauses.Recent(time.Now())
	t.Reopening = s.lastClose + p.took
	t.RoomUsed = s.Waits.Room.Used()
	if len(active) > 0 {
		t.RoomFilling = time.Since(active[0].held)
	}
	t.Crowded = p.closing.crowded || !t.Held && s.defersHold(t, r)
}

// defersHold reports whether a hold must not begin yet, because of other holds. The caller holds the lock.
func (s *Tenants) defersHold(t *handover.Tenant, r *record) bool {
	switch {
	case r.waiters.entering > 0: // The requests of a lifted hold start first, because their time may be nearly over.
		return true
	case t.RoomUsed > roomForHolds:
		return true
	case len(t.Running) == 0: // The tenant closes immediately, with the turn that it has.
		return false
	case !t.MayPause && !s.hasClosed: // If Close turns out to be slow, that affects only one tenant.
		return s.inPhase[lifecycle.Holding]+s.inPhase[lifecycle.Closing] > 0
	}
	// A hold frees its turn to close, and must get another one without a wait.
	return len(s.holds.active) >= s.holds.limit || s.inPhase[lifecycle.Holding]+s.inPhase[lifecycle.Closing] >= s.closing.base+s.closing.raised
}
