package holder

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"example.com/tenure"
)

// A Lease is a holder's handle on one tenure. All methods can be called
// concurrently.
//
// A lease ends once and never comes back: acquire the key again for another.
type Lease struct {
	holder    *Holder
	key       string
	epoch     uint64
	forgotten uint64
	options   Option
	gate      gate
	bound     atomic.Pointer[boundContext] // nil until somebody asks for it, and once the gate has closed
	done      chan struct{}                // closed when phase becomes over
	listing   listing
	permit    *heldPermit

	collectedAs string // the request id that was given to Collect, or ""

	// Everything below is guarded by holder.mu.

	phase   phase
	cohort  uint32        // see [cohort]
	expired bool          // the gate was counted as closed at its present fence
	granted time.Duration // the TTL that holds
	fence   time.Duration // when the gate closes, as of the last catchUp

	grantFence time.Duration // of the newest grant; only a permit makes fence earlier

	renewal  mark          // when the next renewal is due, unless one is on its way
	deadline mark          // when the keeper has to look at the lease for another reason
	sending  bool          // a renewal is on its way
	quiet    chan struct{} // if not nil, to be closed when that renewal has ended

	forgets  int // calls of Forget on their way
	failures int // renewals in a row without an answer
	late     int // of them, those sent past the fence
	spent    int // answered renewals in a row whose fence was in the past

	orphaned error // the store has stopped: no renewals any more, and the fence is the end

	untriedUntil   time.Duration // if the gate is untried then, the lease is let go; 0 for never
	forgottenUntil time.Duration // when a lease that was to be forgotten is let go; 0 for never

	releaseErr error // of its release, for those who wait for it
}

// A phase is how far a lease is on its way to its end. It only goes forward.
type phase uint8

const (
	serving    phase = iota // the gate opens and closes with the fence
	forgetting              // a Forget was sent: the gate is shut, renewals go on
	ending                  // a release is on its way: no renewals any more
	over                    // the holder sends nothing more about this tenure
)

// Key returns the key that is held.
func (l *Lease) Key() string { return l.key }

// Owner returns the owner of the tenure, which is the holder's.
func (l *Lease) Owner() string { return l.holder.owner }

// Epoch returns the tenure's epoch, the fencing token of everything that is
// written under it.
func (l *Lease) Epoch() uint64 { return l.epoch }

// ForgottenAtEpoch returns the key's forgotten epoch as it was when the tenure
// began. It is fixed for the whole tenure, also after a Forget: a reader must
// not change its mind halfway.
func (l *Lease) ForgottenAtEpoch() uint64 { return l.forgotten }

// Live reports whether a durable copy that was written under epoch counts for
// this tenure: it is above the forgotten epoch and not above the tenure's own.
// Of the live copies the one with the highest epoch is the one to read. A copy
// above the tenure's epoch is not one to pass over: it says that the store or
// the lease cluster is not the one it was.
func (l *Lease) Live(epoch uint64) bool { return epoch > l.forgotten && epoch <= l.epoch }

// TTL returns the TTL that holds: the one which the store judges the tenure
// by.
func (l *Lease) TTL() time.Duration {
	l.holder.mu.Lock()
	defer l.holder.mu.Unlock()
	return l.granted
}

// Done returns a channel that is closed when the tenure is over for good, as
// far as this holder is concerned: it was lost or released, or its release was
// given up. From then on the holder sends nothing about it, and the key can be
// acquired again. A fence that has passed doesn't close it: see
// [Lease.Context] for that.
func (l *Lease) Done() <-chan struct{} { return l.done }

// Err returns nil until Done is closed, and then a [*tenure.FencedError] that
// says whether the tenure was released or lost. After a loss it matches
// [tenure.ErrLost] too.
func (l *Lease) Err() error {
	select {
	case <-l.done:
		return l.fenced()
	default:
		return nil
	}
}

// record returns the tenure's record as the holder knows it.
func (l *Lease) record() tenure.Record {
	return tenure.Record{Key: l.key, Owner: l.holder.owner, Epoch: l.epoch, ForgottenAtEpoch: l.forgotten, Held: true}
}

// shut is the fence of a gate that is closed for good. No clock reads less.
const shut = time.Duration(math.MinInt64)

// lapsed replaces a fence that was seen to have passed. The keeper can resume the lease,
// but the lifeline cannot.
const lapsed = shut + 1

// A gate is what a check loads and nothing else, so that checks on all cores
// share lines of memory that only a renewal writes. Only advance and shutFor
// need the holder's lock.
type gate struct {
	fence atomic.Int64 // a time.Duration: open while the clock reads less
	// untried says that no check has passed since the lease was resumed. The
	// first one that does puts it out; the others only load it.
	untried atomic.Bool
	// closed says why the gate is shut. It is set before the fence is, so that
	// who finds it shut finds the reason.
	closed atomic.Pointer[tenure.FencedError]
}

// pass reports whether the gate is open. The clock is read before the fence:
// a gate that was shut while the caller was between the two is seen shut.
func (g *gate) pass(clock tenure.Clock) bool {
	now := g.read(clock)
	if now >= time.Duration(g.fence.Load()) && now >= g.until(now) {
		return false
	}
	if g.untried.Load() {
		g.untried.Store(false)
	}
	return true
}

// isOpen is like pass, but does not count as a use of a resumed lease.
func (g *gate) isOpen(clock tenure.Clock) bool {
	now := g.read(clock)
	return now < g.until(now)
}

// read returns the time to compare with the fence: a cheap upper bound if that passes,
// and otherwise the exact time.
func (g *gate) read(clock tenure.Clock) time.Duration {
	if boot, ok := clock.(*bootClock); ok {
		if bound := boot.upperBound(); bound < time.Duration(g.fence.Load()) {
			return bound
		}
	}
	return clock.Now()
}

// advance moves the fence forward. It never moves it back, nor opens a gate
// that is shut.
func (g *gate) advance(fence time.Duration) {
	for {
		old := time.Duration(g.fence.Load())
		if old == shut || fence <= old || g.replace(old, fence) {
			return
		}
	}
}

// prolong is advance for a gate that is still open. It is safe against a pause before the
// swap: if anybody finds the gate closed meanwhile, until makes the swap fail.
func (g *gate) prolong(fence time.Duration, clock tenure.Clock) {
	for {
		old := time.Duration(g.fence.Load())
		if g.read(clock) >= old || fence <= old || g.replace(old, fence) {
			return
		}
	}
}

// until returns the fence. If that has passed, it marks the gate as lapsed.
func (g *gate) until(now time.Duration) time.Duration {
	for {
		fence := time.Duration(g.fence.Load())
		if now < fence || fence <= lapsed || g.replace(fence, lapsed) {
			return fence
		}
	}
}

func (g *gate) replace(old, fence time.Duration) bool {
	return g.fence.CompareAndSwap(int64(old), int64(fence))
}

// shutFor closes the gate for good. A later reason replaces the one before.
func (g *gate) shutFor(reason *tenure.FencedError) {
	g.closed.Store(reason)
	g.fence.Store(int64(shut))
}

// AssertHeld is the gate: nil says that, at an instant between the call and
// its return, nobody else could have been granted the key. Else it returns a
// [*tenure.FencedError] and nothing may be acknowledged.
//
// It is meant for a write path: it never waits, and it allocates
// nothing when it passes. It can be called
// concurrently. What happens after it returns it can't vouch for: look after
// the work as well, or use [Lease.Do].
//
// A lease whose reason is [tenure.LeaseExpiredLocally] may be resumed by a
// later renewal, under the same epoch: nobody else had the key in between.
func (l *Lease) AssertHeld() error {
	if l.gate.pass(l.holder.clock) {
		return nil
	}
	return l.fenced()
}

// Remaining returns how long the gate stays open if no renewal succeeds: 0 if
// it is closed.
func (l *Lease) Remaining() time.Duration {
	now := l.holder.clock.Now()
	fence := l.gate.until(now)
	if now >= fence { // not by their difference, which overflows where the clock has failed
		return 0
	}
	return fence - now
}

// fenced returns why the gate is closed.
func (l *Lease) fenced() *tenure.FencedError {
	if closed := l.gate.closed.Load(); closed != nil {
		return closed
	}
	if l.permit != nil && l.holder.clock.Now() >= l.permit.limit() {
		return l.fencedFor(tenure.LeaseExpiredLocally, errNoPermit)
	}
	return l.fencedFor(tenure.LeaseExpiredLocally, nil)
}

func (l *Lease) fencedFor(reason tenure.FenceReason, cause error) *tenure.FencedError {
	return &tenure.FencedError{Key: l.options.userKey(l.key), Owner: l.holder.owner, Epoch: l.epoch, Reason: reason, Err: cause}
}

// Do calls f between two passes of the gate. nil means that f returned nil and
// that the gate was open before and after it: what f did may be acknowledged,
// nobody else owned the key meanwhile.
//
// If the gate is closed, f is not called, and the error is the gate's, a
// [*tenure.FencedError]. If the gate closed while f ran, the error is the
// gate's, and what f did may have been done or not and must not be
// acknowledged. If f fails, its error is returned as it is; if the gate closed
// as well, the error matches both.
//
// The context that f gets is ctx, cancelled also when the gate closes, with
// the reason as its cause, and when Do returns. It costs nothing unless f looks
// at it. ctx itself is not looked at by Do.
func (l *Lease) Do(ctx context.Context, f func(ctx context.Context) error) error {
	if err := l.AssertHeld(); err != nil {
		return err
	}
	work := &workContext{Context: ctx, lease: l}
	defer work.end()
	err := f(work)
	if l.gate.pass(l.holder.clock) {
		return err
	}
	fenced := l.fenced()
	if err == nil {
		return fenced
	}
	var known *tenure.FencedError
	if errors.As(err, &known) && known.Key == l.options.userKey(l.key) && known.Epoch == l.epoch {
		return err // f asked the gate itself
	}
	return fmt.Errorf("%w; the work failed, too: %w", fenced, err)
}
