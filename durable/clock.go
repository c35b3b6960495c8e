package durable

import (
	"context"
	"errors"
	"slices"
	"time"

	"example.com/tenure/internal/fleet/clocks"
)

// This file keeps one wrong wall clock from destroying data; see internal/fleet/clocks/README.md.

// A sighting is a time that another clock has shown.
type sighting struct {
	shown time.Time
	at    time.Time // only its monotonic reading is used
}

// now returns what that clock shows now, unless it has been set since.
func (s *sighting) now() time.Time { return s.shown.Round(0).Add(time.Since(s.at)) }

// compareClocks reads the clocks that the fleet's replicas have published. Without any, it keeps
// what it knows, because the only replica may have withdrawn its clock after a step.
func (b binding) compareClocks(ctx context.Context) error {
	readings, err := clocks.List(ctx, b.cluster, b.fleet)
	if err != nil {
		return err
	}
	s := b.store
	s.floor.CompareAndSwap(nil, &sighting{s.now(), time.Now()})
	if len(readings) > 0 {
		earliest := slices.MinFunc(readings, func(a, b clocks.Reading) int { return a.Time.Compare(b.Time) })
		s.floor.Store(&sighting{earliest.Time, time.Now()})
	}
	_ = s.recordSetback(ctx) // a full store must not fail Bind, and the next call tries again
	return nil
}

// recordSetback stores by how much the time of new changes has fallen behind the last sweep's
// clock. The correction is then a leap, even if no sweep runs before it.
func (s *Store) recordSetback(ctx context.Context) error {
	if known := s.backend.stats.lastSweep.Load(); known != nil && known.unmeasured(s.stamp()) >= -clocks.Slack {
		return nil
	}
	last, err := s.readSweep(ctx)
	lag := -last.unmeasured(s.stamp())
	if err != nil || lag <= clocks.Slack {
		return err
	}
	_, err = updateRecord(ctx, s.at(sweepID), func(r *sweepRecord) error {
		if !r.Finished.Equal(last.Finished) {
			return errUnchanged // the next call compares with the newer sweep
		}
		r.Setback = max(r.Setback, last.Setback+lag)
		return nil
	})
	return err
}

// unmeasured returns the part of the time since the sweep that this process's monotonic clock has
// not measured. It is negative if the wall clock has gone back, and 0 before the first sweep.
func (r *sweepRecord) unmeasured(now time.Time) time.Duration {
	if r.Finished.IsZero() {
		return 0
	}
	return now.Sub(r.Finished.Add(time.Since(r.seen) - r.Setback))
}

// fleetTime returns what the fleet's earliest clock shows, unless that was read more than Slack ago.
func (s *Store) fleetTime() (time.Time, bool) {
	floor := s.floor.Load()
	if floor == nil || time.Since(floor.at) > clocks.Slack {
		return time.Time{}, false
	}
	return floor.now(), true
}

// stamp returns the time to record for a change. A time that is too early would let the
// previous state expire early, so a slow clock yields to the fleet's.
func (s *Store) stamp() time.Time {
	now := s.now()
	if floor, ok := s.fleetTime(); ok && floor.Sub(now) > clocks.Tolerance {
		return floor
	}
	return now
}

// A leap is time that passed before a sweep, according to nothing but wall clocks. The replicas
// may have been stopped for that long, or a clock may be ahead, or it may have been behind.
type leap struct {
	To     time.Time     `json:"to"`
	Length time.Duration `json:"length"`
}

// A cautiousClock decides what can be deleted. It ignores later steps of the wall clock.
type cautiousClock struct {
	sighting
	leaps []leap
}

// readClock compares the wall clock with the last sweep's and the fleet's.
func (s *Store) readClock(ctx context.Context) (cautiousClock, error) {
	last, err := s.readSweep(ctx)
	now := s.now().Round(0)
	c := cautiousClock{sighting: sighting{now, time.Now()}}
	if err != nil {
		return c, err
	}
	if clocks.IsConfirmed(ctx) {
		last = sweepRecord{} // as in a first sweep, only the fleet can contradict the clock
	}
	latest := leap{To: now.UTC(), Length: last.unmeasured(now)}
	if floor, ok := s.fleetTime(); ok {
		latest.Length = max(latest.Length, now.Sub(floor))
	}
	for _, l := range last.Leaps {
		if undone := l.To.Sub(now); undone > l.Length/2 { // the clock may still be ahead by the rest
			l = leap{To: latest.To, Length: l.Length - undone}
		}
		if l.Length > max(latest.Length, clocks.Slack) {
			c.leaps = append(c.leaps, l)
		}
	}
	if latest.Length > clocks.Slack {
		c.leaps = append(c.leaps, latest)
	}
	return c, nil
}

// timeFor returns the time by which something expires that is kept for a period. A leap does not
// count until that period has passed again, because by then all earlier data has expired anyway.
func (c *cautiousClock) timeFor(period time.Duration) time.Time {
	now := c.now()
	var doubtful time.Duration
	for _, l := range c.leaps {
		if now.Sub(l.To) < period {
			doubtful = max(doubtful, l.Length)
		}
	}
	return now.Add(-doubtful)
}

// keeps reports whether a copy is whole and has not expired.
func (c *cautiousClock) keeps(k *kept) bool {
	return k.index != nil && c.timeFor(k.index.Expires.Sub(k.index.Time)).Before(k.index.Expires)
}

// readSweep returns the zero record if there is none or if it is damaged.
func (s *Store) readSweep(ctx context.Context) (sweepRecord, error) {
	r, _, err := readRecord[sweepRecord](ctx, s.at(sweepID))
	if err != nil && !errors.Is(err, ErrDamaged) { // the next Sweep replaces a damaged record
		return r, err
	}
	r.seen = time.Now()
	if known := s.backend.stats.lastSweep.Load(); known != nil && known.Finished.Equal(r.Finished) {
		r.seen = known.seen
	}
	s.backend.stats.lastSweep.Store(&r)
	return r, nil
}
