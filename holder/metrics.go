package holder

import (
	"io"
	"time"

	"example.com/tenure/internal/exposition"
)

// figures count what becomes of leases. The holder's lock guards them.
type figures struct {
	lost, resumed uint64
	expired       uint64     // gates that closed at their fences
	least         [2]float64 // part of a TTL that was left at a renewal, in this minute and the one before
	minute        time.Duration
}

// leastSpan is for how long a near miss is told, and as long again at most:
// longer than anybody waits between two looks.
const leastSpan = time.Minute

// turn begins a new minute if the present one is over.
func (f *figures) turn(now time.Duration) {
	switch since := now - f.minute; {
	case f.minute == 0 || since >= 2*leastSpan:
		f.least = [2]float64{1, 1}
	case since >= leastSpan:
		f.least = [2]float64{1, f.least[0]}
	default:
		return
	}
	f.minute = now
}

// renewed notes how much of its TTL a lease had left when it was renewed.
func (f *figures) renewed(left, ttl, now time.Duration) {
	f.turn(now)
	f.least[0] = min(f.least[0], max(float64(left)/float64(ttl), 0))
}

// WriteMetrics writes the holder's figures in Prometheus' text format, for a
// registry of the embedding service (package metrics) or a page of its own. No
// label names a key or an owner.
func (h *Holder) WriteMetrics(w io.Writer) error {
	h.mu.Lock()
	h.figures.turn(h.clock.Now())
	f, leases := h.figures, len(h.leases)
	h.mu.Unlock()
	fenced, left := h.fences()
	var out exposition.Writer
	out.Gauge("tenure_holder_leases", "Leases that the holder keeps.", float64(leases))
	out.Gauge("tenure_holder_fenced_leases", "Leases whose gate is closed because they were not renewed in time.", float64(fenced))
	out.Counter("tenure_holder_fenced_total", "Gates that closed because their lease was not renewed in time.", f.expired)
	out.Counter("tenure_holder_lost_total", "Leases that the store reported as lost.", f.lost)
	out.Counter("tenure_holder_resumed_total", "Leases that were renewed after their gate had closed.", f.resumed)
	out.Gauge("tenure_holder_least_ttl_left_ratio", "Smallest fraction of its TTL that a lease has left now, or had left at a renewal in the last one to two minutes.", min(left, f.least[0], f.least[1]))
	out.Gauge("tenure_holder_scheduler_delay_seconds", "Longest wait of a goroutine for a CPU in the last minute, measured while the holder has leases.", h.scheduler.Peak().Seconds())
	_, err := out.WriteTo(w)
	return err
}

// fences returns how many gates are closed at their fences, and the smallest fraction of
// the TTL that any lease has left. It skips leases that are being released or forgotten.
func (h *Holder) fences() (fenced int, least float64) {
	least = 1
	now := h.clock.Now()
	for l := range h.roster.all() {
		switch fence := l.gate.until(now); {
		case fence == shut:
		case now >= fence:
			fenced++
			least = 0
		default:
			least = min(least, float64(fence-now)/float64(h.cadence.ttl))
		}
	}
	return fenced, least
}
