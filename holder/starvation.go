package holder

import (
	"time"

	"example.com/tenure/internal/congestion"
)

// probeInterval is the least time between two of the keeper's measurements of the scheduler.
// An idle keeper measures every second time it wakes, which is once per second.
const probeInterval = lookout * 9 / 5

// starvation is what the keeper has measured and logged. The holder's lock guards it.
type starvation struct {
	probeAt time.Duration // when the next measurement is due
	warned  bool          // the log has a warning about the delay, and no recovery yet

	closingsLogged uint64        // of figures.expired
	logClosingsAt  time.Duration // the earliest time for another warning about them
}

// measure measures the scheduler's delay, which takes as long as that delay.
func (h *Holder) measure() {
	if h.scheduler.Measure() && h.lifeline != nil {
		h.lifeline.measured()
	}
}

// watchScheduler starts a measurement if one is due, and logs a delay that endangers
// leases. It is called with the lock held.
func (h *Holder) watchScheduler(now time.Duration) {
	s := &h.starvation
	if len(h.leases) > 0 && now >= s.probeAt {
		s.probeAt = now + probeInterval
		h.running.Go(h.measure)
	}
	// A renewal waits in the run queue up to six times, and has a period to complete.
	limit := max(h.cadence.period/6, 250*time.Millisecond)
	switch delay := h.scheduler.Peak(); {
	case !s.warned && delay > limit:
		s.warned = true
		h.log.Warn(congestion.Warning, congestion.Field, &h.scheduler, "lifeline", h.lifeline != nil && h.lifeline.dialer != nil)
	case s.warned && delay < limit/2:
		s.warned = false
		h.log.Info(congestion.Recovery)
	}
}

// unloggedClosings returns how many gates have closed at their fences since the last warning.
func (h *Holder) unloggedClosings() uint64 { return h.figures.expired - h.starvation.closingsLogged }

// logClosings warns of gates that closed at their fences. It is called with the lock held.
func (h *Holder) logClosings(now time.Duration) {
	if n := h.unloggedClosings(); n > 0 {
		h.log.Warn("gates closed because their leases were not renewed in time", "leases", n, congestion.Field, &h.scheduler)
		h.starvation.closingsLogged = h.figures.expired
		h.starvation.logClosingsAt = now + warningWindow
	}
}
