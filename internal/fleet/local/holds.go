package local

import (
	"slices"
	"time"

	"example.com/tenure/internal/fleet/handover"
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
	t.Paused = p.closing.pauses.Recent(time.Now())
	t.Reopening = s.lastClose
	if s.Service.Warm == nil || p.moved { // An Open without Warm says nothing about one after Warm.
		t.Reopening += p.took
	}
	t.RoomUsed = s.Waits.Room.Used()
	if len(active) > 0 {
		t.RoomFilling = time.Since(active[0].held)
	}
	// The requests of a lifted hold start before the next one, because their time to wait may be nearly over.
	waitsForTurn := r.waiters.entering > 0 || len(active) >= s.holds.limit || t.RoomUsed > roomForHolds
	t.Crowded = p.closing.crowded || !t.Held && waitsForTurn
}
