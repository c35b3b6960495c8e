package holder

import (
	"math/bits"
	"math/rand/v2"
	"time"
)

const (
	// mostInstants is the largest number of shared instants in a period. It is a power of two.
	mostInstants = 128
	// Batches below smallBatch can all share one instant. Each doubling of the size doubles the least
	// number of instants, so that a hundred holders fill only a few log entries at each of them.
	smallBatch = 256
	// A response that takes longer than crowdedAfter shows that too many renewals share an
	// instant. One within roomyWithin shows that the instant could take twice as many.
	crowdedAfter = 30 * time.Millisecond
	roomyWithin  = crowdedAfter / 2
	// split is the number of instants over which the holders of a crowded one spread.
	split = 4
	// spreadShare is the least fraction of the period, as a divisor, over which they spread. A stall
	// puts many holders on one instant, and they must part quickly even if the spacing is small.
	spreadShare = 16
)

// sharedInstants chooses when a holder with few leases renews them. Holders with the same period
// choose among the same instants, so that their renewals share commits and wakeups.
//
// The instants are the multiples of a spacing on the wall clock. A holder cannot know how many
// others there are, so the responses determine the spacing: quick ones double it,
// and slow ones divide it. The holder reads the wall clock only once. A clock that is wrong,
// or steps later, therefore only prevents the sharing. The holder's lock guards the fields.
type sharedInstants struct {
	period  time.Duration
	offset  time.Duration // from the holder's clock to Unix time
	spacing time.Duration
	next    time.Duration // the newest instant that was chosen
}

// newSharedInstants takes simultaneous readings of the holder's clock and of the wall clock.
func newSharedInstants(period, now time.Duration, wall time.Time) sharedInstants {
	period = period.Truncate(mostInstants)
	unix := time.Duration(max(wall.UnixNano(), 0))
	return sharedInstants{period: period, offset: unix - now, spacing: period / mostInstants}
}

// afterAcquire returns when a new lease is first renewed, which is with the others if possible.
// Otherwise it is near the jittered time, which separates holders that have started together.
func (s *sharedInstants) afterAcquire(sentAt, jittered time.Duration) time.Duration {
	if s.next > sentAt && s.next <= sentAt+s.period {
		return s.next
	}
	latest := max(jittered, sentAt+s.spacing)
	return s.choose(min(latest, sentAt+s.period))
}

// afterRenewal returns when the leases of a successful request are due again. The response's
// duration, took, excludes the time for which an idle leader lingers.
func (s *sharedInstants) afterRenewal(leases int, sentAt, took time.Duration) time.Duration {
	latest := sentAt + s.period
	switch {
	case took > crowdedAfter:
		s.spacing = max(s.spacing/split, s.period/mostInstants)
		choices := max(split, s.period/spreadShare/s.spacing)
		latest -= s.spacing * rand.N(choices)
	case took <= roomyWithin:
		widest := s.period >> bits.Len(uint(leases/smallBatch))
		s.spacing = min(s.spacing*2, widest)
	}
	return s.choose(latest)
}

// choose returns the last shared instant that is not after latest.
func (s *sharedInstants) choose(latest time.Duration) time.Duration {
	s.next = s.truncate(latest, s.spacing)
	return s.next
}

// truncate rounds a time on the holder's clock down to a multiple of d on the wall clock.
func (s *sharedInstants) truncate(at, d time.Duration) time.Duration { return at - (at+s.offset)%d }

// sharesInstants reports whether the holder has so few leases that one request renews them all.
// A larger holder spreads them over its own beats. It is called with the lock held.
func (h *Holder) sharesInstants() bool {
	return len(h.leases)+len(h.acquiring) <= worthwhileBatch
}
