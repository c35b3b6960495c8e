package holder

import (
	"container/heap"
	"errors"
	"math/rand/v2"
	"time"

	"example.com/tenure"
)

const (
	// mostCalls is how many renewals, each of a batch, are on their way at
	// once. What is due beyond that waits and makes the next batches larger.
	mostCalls = 16
	// lookout is how often the keeper looks at the clock while there are
	// leases: after a suspension the clock has jumped and the timers haven't.
	lookout = 500 * time.Millisecond
	// nap is the shortest time to wait: the timers of a clock may be a little
	// early by its own reading.
	nap = 10 * time.Microsecond
	// idle is how long the keeper sleeps when nothing is due.
	idle = time.Hour
)

// keep is the keeper: the one goroutine that renews all leases, in batches,
// cancels their contexts at the fence, lets go of those that nobody serves,
// and hands back what acquires left behind. It waits for nothing but its
// timer: each call to the store has a goroutine of its own, and their number
// is bounded.
func (h *Holder) keep() {
	for h.life.Err() == nil {
		timer := h.clock.AfterFunc(h.tick(), h.nudge)
		select {
		case <-h.nudged:
		case <-h.life.Done():
		}
		timer.Stop()
	}
}

// nudge makes the keeper look again.
func (h *Holder) nudge() {
	select {
	case h.nudged <- struct{}{}:
	default: // it will look already
	}
}

// tick does what is due and returns how long until something else is.
func (h *Holder) tick() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return idle
	}
	now := h.clock.Now()
	h.followPermit(now)
	for l := h.deadlines.due(now); l != nil; l = h.deadlines.due(now) {
		h.review(l, now)
	}
	h.watchScheduler(now) // first, because the goroutine that starts last runs first
	h.sendRenewals(now)
	h.sendReturns(now)
	h.checkWaits(now)
	if now >= h.warnings.until {
		h.warnings.summarize(h.log)
	}
	if now >= h.starvation.logClosingsAt {
		h.logClosings(now)
	}
	return h.untilNext(now)
}

func (h *Holder) untilNext(now time.Duration) time.Duration {
	wait := idle
	if at, ok := h.renewals.earliest(); ok && h.calls < mostCalls {
		wait = min(wait, at-now)
	}
	if at, ok := h.deadlines.earliest(); ok {
		wait = min(wait, at-now)
	}
	if at, ok := h.returns.next(); ok {
		wait = min(wait, at-now)
	}
	untilCheck := max(h.waits.checkAt-now, nap)
	if h.waits.checkAt != 0 && untilCheck+nap <= wait { // as for the lookout below
		wait = untilCheck
	}
	watches := len(h.leases) > 0 || h.warnings.pending() || h.unloggedClosings() > 0
	untilLookout := h.instants.truncate(now+lookout, lookout) - now
	if watches && untilLookout+nap <= wait { // a later lookout would delay what is due by the nap
		wait = untilLookout
	}
	return max(wait, nap)
}

// review does what the fence and the rules about a lease that nobody serves
// ask for now, and marks when to look again. It is called with the lock held.
func (h *Holder) review(l *Lease, now time.Duration) {
	h.catchUp(l, now)
	l.unbindIfPast(now)
	if l.orphaned != nil && now >= l.fence && l.phase < ending {
		h.lose(l, l.orphaned)
		return
	}
	if !l.gate.untried.Load() {
		l.untriedUntil = 0
	}
	if !l.sending {
		if reason := l.unserved(now); reason != "" {
			h.letGo(l, reason)
			return
		}
	}
	next, ok := l.nextDeadline(now)
	if !ok {
		h.deadlines.remove(&l.deadline)
		return
	}
	if h.deadlines.set(&l.deadline, next) {
		h.nudge()
	}
}

// catchUp takes in the lifeline's renewals, and counts a gate that has closed at its fence.
// If the fence has passed afterwards, only the keeper can open the gate again. It is called
// with the lock held.
func (h *Holder) catchUp(l *Lease, now time.Duration) {
	l.fence = max(l.fence, l.gate.until(now))
	l.grantFence = max(l.grantFence, l.fence)
	if now >= l.fence && l.phase == serving && !l.expired {
		l.expired = true
		h.figures.expired++
	}
}

// unserved returns why the lease must be let go now, or "". A holder must not
// keep a key from the others that it doesn't serve.
func (l *Lease) unserved(now time.Duration) string {
	switch {
	case l.phase >= ending:
		return ""
	case l.spent >= 2:
		return "the last two renewals completed after their fence: the store responds too slowly for this TTL"
	case l.permit != nil && l.permit.permit.Forfeited():
		return "this replica cannot read the record of the cluster in its data store, and another replica can"
	case l.forgottenUntil != 0 && now >= l.forgottenUntil:
		return "it was to be forgotten, and neither a forget nor a release followed within a TTL"
	case l.untriedUntil != 0 && now >= l.untriedUntil:
		return "it was unused for a TTL after it was resumed"
	}
	return ""
}

// letGo ends a lease that nobody serves, and has its tenure released in the
// background. It is called with the lock held, and no renewal on its way.
func (h *Holder) letGo(l *Lease, reason string) {
	if h.warnings.allow(h.clock.Now()) {
		h.log.Warn("released a lease that nobody served", "key", l.options.userKey(l.key), "epoch", l.epoch, "reason", reason)
	}
	h.finish(l, l.fencedFor(tenure.LeaseReleased, errors.New(reason)))
	h.giveBack(tenure.Ending{Key: l.key, Epoch: l.epoch})
}

// nextDeadline returns when the lease is to be reviewed. What has passed
// already waits for the renewal that is on its way, which ends in a review.
func (l *Lease) nextDeadline(now time.Duration) (next time.Duration, ok bool) {
	consider := func(at time.Duration) {
		if at > now && (!ok || at < next) {
			next, ok = at, true
		}
	}
	if l.bound.Load() != nil || l.orphaned != nil {
		consider(l.fence)
	}
	consider(l.untriedUntil)
	consider(l.forgottenUntil)
	return next, ok
}

// A timeline is leases by the instant at which something is due. Thousands of
// them share an instant, as renewals are sent in batches and on beats, so it is
// a heap of instants with the leases of each.
type timeline struct {
	moments []*moment // a heap by instant
	at      map[time.Duration]*moment
}

// A moment is an instant and the marks on it, of which there is at least one.
// They are in a slice, not in a list: going through thousands of leases that are
// all over the memory, the processor then fetches the next ones ahead.
type moment struct {
	at    time.Duration
	place int     // index in the timeline
	marks []*mark // nil where one was taken out
	given int     // all before this one were
	left  int     // that are not nil
}

// A mark is a lease's place in a timeline. The zero mark, but for its lease, is
// in none.
type mark struct {
	lease  *Lease
	moment *moment // nil if it is in no timeline
	index  int     // in the moment's marks
}

// set puts m at an instant, whether it was in the timeline or not, and reports
// whether that made the instant the earliest.
func (t *timeline) set(m *mark, at time.Duration) bool {
	if m.moment != nil && m.moment.at == at {
		return false
	}
	t.remove(m)
	on := t.at[at]
	if on == nil {
		on = &moment{at: at}
		if t.at == nil {
			t.at = make(map[time.Duration]*moment)
		}
		t.at[at] = on
		heap.Push((*moments)(t), on)
	}
	m.moment, m.index = on, len(on.marks)
	on.marks = append(on.marks, m)
	on.left++
	return on.place == 0 && on.left == 1
}

// remove takes m out if it is in.
func (t *timeline) remove(m *mark) {
	on := m.moment
	if on == nil {
		return
	}
	on.marks[m.index], m.moment = nil, nil
	if on.left--; on.left == 0 {
		heap.Remove((*moments)(t), on.place)
		delete(t.at, on.at)
	}
}

// earliest returns the first instant at which something is due.
func (t *timeline) earliest() (at time.Duration, ok bool) {
	if len(t.moments) == 0 {
		return 0, false
	}
	return t.moments[0].at, true
}

// due removes and returns a lease of the earliest instant if that has come, or
// returns nil.
func (t *timeline) due(now time.Duration) *Lease {
	if at, ok := t.earliest(); !ok || at > now {
		return nil
	}
	on := t.moments[0]
	for on.marks[on.given] == nil {
		on.given++
	}
	m := on.marks[on.given]
	t.remove(m)
	return m.lease
}

// moments is a timeline as container/heap wants it.
type moments timeline

func (h *moments) Len() int           { return len(h.moments) }
func (h *moments) Less(i, j int) bool { return h.moments[i].at < h.moments[j].at }

func (h *moments) Swap(i, j int) {
	h.moments[i], h.moments[j] = h.moments[j], h.moments[i]
	h.moments[i].place, h.moments[j].place = i, j
}

func (h *moments) Push(x any) {
	m := x.(*moment)
	m.place = len(h.moments)
	h.moments = append(h.moments, m)
}

func (h *moments) Pop() any {
	last := len(h.moments) - 1
	m := h.moments[last]
	h.moments[last] = nil
	h.moments = h.moments[:last]
	return m
}

// Bounds of what a cadence derives.
const (
	beatsPerPeriod = 16               // instants in a period at which renewals are sent
	shortestPeriod = time.Millisecond // however small TTL minus margin is
	longestAttempt = 10 * time.Second // a first attempt at anything
	longestBackoff = 5 * time.Second
	longestTryBeat = 250 * time.Millisecond // between the beats of renewals that failed
)

// A cadence is every duration that a holder derives from its TTL and margin.
//
// A renewal is due a period after the one before it was sent, and gets a
// period to be answered. Three eighths of what a grant leaves to use is the
// most that lets one attempt hang, be given up and be followed by another,
// before the fence.
type cadence struct {
	ttl    time.Duration
	margin time.Duration
	usable time.Duration // what a grant leaves to use, if no time passes on the way
	period time.Duration // from renewal to renewal: a third of the TTL, less if the margin is great
	// Renewals are sent on beats only, which lie at phase + n*beat: that is
	// what makes batches of them, while the keys of one acquire are spread over
	// all beats of a period. The phase keeps the holders of a fleet that was
	// started at once apart.
	beat  time.Duration
	phase time.Duration
}

func newCadence(ttl, margin time.Duration) cadence {
	c := cadence{ttl: ttl, margin: margin, usable: ttl - margin}
	c.period = max(min(ttl/3, c.usable*3/8), shortestPeriod)
	c.beat = c.period / beatsPerPeriod
	c.phase = rand.N(c.beat)
	return c
}

// fence returns where the fence of a grant lies. The smaller of the granted
// and the asked TTL counts, so that the margin keeps its share of it.
func (c *cadence) fence(sentAt, granted time.Duration) time.Duration {
	return sentAt + min(granted, c.ttl) - c.margin
}

// firstRenewal returns when the first renewal of a tenure is due: anywhere in
// the period, so that the keys of one acquire don't stay together.
func (c *cadence) firstRenewal(sentAt time.Duration) time.Duration {
	return c.onBeat(sentAt + c.period/4 + rand.N(c.period*3/4))
}

// nextRenewal returns when the renewal after one that was sent at sentAt is
// due: 14 or 15 beats later. The jitter parts again what met on one beat.
func (c *cadence) nextRenewal(sentAt time.Duration) time.Duration {
	return c.onBeat(sentAt + c.period - rand.N(2*c.beat))
}

// nextTry returns when a renewal that failed for the nth time in a row is due
// again: on a beat as well, or an outage would make many small batches of what
// were few.
func (c *cadence) nextTry(now time.Duration, n int) time.Duration {
	grid := min(c.beat, longestTryBeat)
	at := now + c.backoff(n) + grid
	return at - (at-c.phase)%grid
}

// onBeat returns the beat at or before an instant.
func (c *cadence) onBeat(at time.Duration) time.Duration {
	return at - (at-c.phase)%c.beat
}

// backoff returns how long to wait after the nth failure in a row, counted
// from 1.
func (c *cadence) backoff(n int) time.Duration {
	d := min(double(c.ttl/64, n-1), c.ttl/8, longestBackoff)
	return d/2 + rand.N(d/2)
}

// renewalTimeout returns how long a renewal may take. Within the fence it is
// short enough for another attempt, past it there is nothing to hurry for:
// each attempt that is not answered, counted by late, makes the next one
// longer, until it is longer than a TTL. A store that slow does extend the
// tenure with every attempt, so its answers have to be heard: they tell the
// holder to let go of a key which it can't serve.
func (c *cadence) renewalTimeout(late int) time.Duration {
	return min(double(min(c.period, longestAttempt), late), c.ttl*4/3)
}

// callTimeout returns how long the nth attempt, counted from 0, at an acquire,
// a release or a forget may take. It grows for the same reason: a store whose
// answers take longer than a grant lasts should be heard saying so.
func (c *cadence) callTimeout(n int) time.Duration {
	return min(double(min(c.ttl*9/20, longestAttempt), n), 2*c.ttl)
}

// double returns d doubled n times, at most a day.
func double(d time.Duration, n int) time.Duration {
	const day = 24 * time.Hour
	for ; n > 0 && d < day; n-- {
		d *= 2
	}
	return min(d, day)
}
