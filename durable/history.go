package durable

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/asof"
)

// Errors of a read at a [Point].
var (
	// ErrNoHistory means that the key records no history, or that the point is not in it
	// or has expired.
	ErrNoHistory = errors.New("not in the key's history")
	// ErrAmbiguous means that a write before the time was followed by one after it, according
	// to the owners' clocks. A bookmark selects either state.
	ErrAmbiguous = errors.New("the owners' clocks disagree about that time")
	// ErrUndecided means that the state ends with a write that an unfinished takeover may
	// still exclude. The key's next Open decides that.
	ErrUndecided = errors.New("a takeover has not yet decided on the last write")
)

// A Point is a state that a key has had; see [Store.SetRetention]. As an argument, it
// selects the state with its Bookmark or, if that is empty, the state at its Time.
type Point struct {
	// Bookmark has the form EPOCH-SEQ, and depends on no clock. "0-0" is a new key's empty log.
	Bookmark string `json:"bookmark"`
	// Time is when the write began that led to the state, by the clock of its owner.
	Time time.Time `json:"time"`
	// Restored is the bookmark that [Store.RestoreAt] brought back, if that led to the state.
	Restored string `json:"restored,omitempty"`
}

func (m moment) point() Point {
	p := Point{Bookmark: m.String(), Time: time.Unix(0, m.time).UTC()}
	if l := m.chapter.head.lineage; m.first && l.Restores {
		p.Restored = l.Restored.String()
	}
	return p
}

// History yields the states to which a key can be restored, from the current one to the
// oldest. It needs no lease, and also works if the key's log is damaged. An error is the
// last item; it matches [ErrNoHistory] if the key records no history.
func (s *Store) History(ctx context.Context, key string) iter.Seq2[Point, error] {
	return func(yield func(Point, error) bool) {
		var pending Point // a chapter usually begins with the state that ends the one before
		var oldest moment
		t, err := s.readTimeline(ctx, key)
		if err == nil {
			oldest, err = t.atCutoff(ctx)
		}
		if err == nil {
			err = t.each(ctx, func(m moment) bool {
				if m.lost {
					return true
				}
				later := pending
				if pending = m.point(); later.Bookmark == "" || later.Bookmark == pending.Bookmark || yield(later, nil) {
					return oldest.chapter == nil || pending != oldest.point()
				}
				pending = Point{}
				return false
			})
		}
		if (pending.Bookmark == "" || yield(pending, nil)) && err != nil {
			yield(Point{}, opError("read the history of", key, err))
		}
	}
}

// Earliest returns the last item of [Store.History], without reading all others. That state
// expires as soon as the write that replaced it is older than the retention.
func (s *Store) Earliest(ctx context.Context, key string) (Point, error) {
	t, err := s.readTimeline(ctx, key)
	var p Point
	if err == nil {
		p, err = t.earliest(ctx)
	}
	return p, opError("read the history of", key, err)
}

// PointAt returns the state that at selects, without reading its data.
func (s *Store) PointAt(ctx context.Context, key string, at Point) (Point, error) {
	p, err := s.readAt(ctx, key, at, refuseExpired, func(keyStore, moment) error { return nil })
	return p, opError("read the history of", key, err)
}

// ExportAt is [Store.Export] for the state that at selects, which it returns. It also works
// if later parts of the log are damaged. It buffers nothing, so after an error discard
// whatever the callbacks have built.
func (s *Store) ExportAt(ctx context.Context, key string, at Point, options Options) (Point, error) {
	if err := options.validate(); err != nil {
		return Point{}, opError("export", key, err)
	}
	options.Progress = nil
	if options.Resume != (Position{}) {
		options.Resume = nowhere
	}
	p, err := s.readAt(ctx, key, at, refuseExpired, func(k keyStore, m moment) error {
		if m.chapter.head.snapshot.epoch != 0 && options.Restore == nil {
			return errNoRestore
		}
		_, err := k.replayTo(ctx, m.chapter.head, m.end, options)
		return err
	})
	return p, opError("export", key, err)
}

// An expiryRule says what a read does with a state that has expired, but is still stored.
type expiryRule int

const (
	refuseExpired expiryRule = iota
	acceptExpired
)

// readAt finds a moment, and passes it to read with a keyStore that has its objects.
func (s *Store) readAt(ctx context.Context, key string, at Point, rule expiryRule, read func(keyStore, moment) error) (Point, error) {
	m, err := s.find(ctx, key, at, rule)
	if err != nil {
		return Point{}, err
	}
	if err = read(s.at(keyID(key)).withPast(m.chapter), m); errors.Is(err, ErrDamaged) {
		_, gone := s.find(ctx, key, m.point(), rule) // it may have expired or been erased meanwhile
		err = cmp.Or(gone, err)
	}
	return m.point(), err
}

func (s *Store) find(ctx context.Context, key string, at Point, rule expiryRule) (m moment, err error) {
	var b bookmark
	if _, err := fmt.Sscanf(at.Bookmark, "%d-%d", &b.Epoch, &b.Seq); at.Bookmark != "" && (err != nil || b.String() != at.Bookmark) {
		return m, &tenure.InvalidError{Field: "bookmark", Value: fmt.Sprintf("%.80q", at.Bookmark), Bound: "of the form EPOCH-SEQ"}
	} else if at.Bookmark == "" && at.Time.IsZero() {
		return m, &tenure.InvalidError{Field: "at", Value: "zero", Bound: "a bookmark or a time"}
	}
	t, err := s.readTimeline(ctx, key)
	if err != nil {
		return m, err
	}
	what := "bookmark " + at.Bookmark
	if at.Bookmark != "" {
		m, err = t.atBookmark(ctx, b)
	} else {
		what = at.Time.UTC().Format(time.RFC3339Nano)
		m, err = t.atTime(ctx, int64(at.Time.Sub(time.Unix(0, 0)))) // unlike UnixNano, it does not overflow
	}
	if err == nil && rule == refuseExpired {
		m, err = t.unlessExpired(ctx, m)
	}
	switch h := t.live.head; {
	case err != nil:
	case m.chapter == nil:
		var oldest Point
		if oldest, err = t.earliest(ctx); err == nil {
			err = fmt.Errorf("%s is %w, which begins at %s with bookmark %s", what, ErrNoHistory, oldest.Time.Format(time.RFC3339Nano), oldest.Bookmark)
		}
	case m.lost:
		err = fmt.Errorf("%w: the state at %s is lost; the last whole state before it has bookmark %s", ErrDamaged, what, m)
	case m.chapter == t.live && h.seal > h.tail && m.end == t.end && m.end > h.tailStart():
		err = fmt.Errorf("%w; wake the key and try again, or choose an earlier point", ErrUndecided)
	}
	return m, err
}

// A timeline is a key's history, as of one reading of its live log.
type timeline struct {
	search
	expiry
	live *chapter
	end  uint64 // the number after the live log's last segment
}

func (s *Store) readTimeline(ctx context.Context, key string) (*timeline, error) {
	if err := tenure.ValidateKey(key); err != nil {
		return nil, err
	}
	id, err := s.checkIdentity(ctx)
	if err != nil {
		return nil, err
	}
	if id.Retention > 0 {
		id.Retention += asof.Elapsed(ctx)
	}
	t := &timeline{search: search{keyStore: s.at(keyID(key))}, expiry: s.expiry(id)}
	r := &reading{keyStore: t.keyStore, partial: id.Unfinished}
	for range readStarts {
		switch err := r.locate(ctx); {
		case errors.Is(err, ErrDamaged), err == nil && r.head.lost():
			var listErr error
			if t.live, listErr = t.lostChapter(ctx); t.live == nil {
				return nil, cmp.Or(listErr, err, damagedError(t.id+"/head", "missing"))
			}
			return t, nil
		case err != nil:
			return nil, err
		case r.head.empty():
			_, err = s.checkIdentity(ctx)
			return nil, cmp.Or(err, ErrNotFound)
		case !r.head.hasHistory():
			return nil, fmt.Errorf("the point is %w, which begins when the key is first opened with a retention; see 'tenure data retention'", ErrNoHistory)
		}
		t.live, t.end = liveChapter(r.head), r.end
		err := r.readSegments(ctx, t.live, r.end, func(*entry, []byte) error { return nil })
		if err == nil && t.live.losses.Segments {
			if err = r.confirm(ctx, ErrDamaged); err == ErrDamaged {
				err = nil
			}
		}
		if err != errOutrun {
			return t, err
		}
	}
	return nil, errOutrun
}

// each passes the moments of the wanted chapters to f, newest first, while f returns true.
func (t *timeline) each(ctx context.Context, f func(moment) bool) error {
	for c, err := range t.from(ctx, t.live) {
		if err != nil {
			return err
		}
		for _, m := range slices.Backward(c.moments()) {
			if !f(m) {
				return nil
			}
		}
	}
	return nil
}

// atBookmark returns the zero moment if there is none, like atTime.
func (t *timeline) atBookmark(ctx context.Context, b bookmark) (found moment, err error) {
	t.wanted = func(s span) bool { return s.Low.compare(b) <= 0 && b.compare(s.High) <= 0 }
	err = t.each(ctx, func(m moment) bool {
		if m.bookmark == b && !m.lost {
			found = m
		}
		return found.chapter == nil
	})
	return found, err
}

// atTime returns the last moment that is not after the time, provided that no earlier one is.
// An earlier moment from the future is ignored, because its clock was evidently wrong.
func (t *timeline) atTime(ctx context.Context, time int64) (found moment, err error) {
	var ambiguous error
	t.wanted = func(s span) bool {
		return found.chapter == nil && s.MinTime <= time || found.chapter != nil && s.MaxTime > time
	}
	err = t.each(ctx, func(m moment) bool {
		if found.chapter == nil && m.time <= time {
			found = m
		} else if found.chapter != nil && m.time > time && m.time <= t.horizon {
			ambiguous = fmt.Errorf("%w: bookmark %s follows %s, but has an earlier time; choose a bookmark", ErrAmbiguous, found, m)
		}
		return ambiguous == nil
	})
	if found.chapter != nil && errors.Is(err, ErrDamaged) {
		err = nil // an older index could only have shown a disagreement
	}
	return found, cmp.Or(err, ambiguous)
}

// earliest relies on Sweep, which deletes a chapter only together with all earlier ones.
func (t *timeline) earliest(ctx context.Context) (Point, error) {
	if oldest, err := t.atCutoff(ctx); err != nil {
		return Point{}, err
	} else if oldest.chapter != nil {
		return oldest.point(), nil
	}
	c := t.live
	for n := 0; n < len(c.earlier); n++ {
		older, err := t.readChapter(ctx, c.earlier[n].Newest)
		if err != nil && !errors.Is(err, ErrDamaged) {
			return Point{}, err
		}
		if err == nil && older != nil {
			c, n = older, -1
		}
	}
	if m := c.moments()[0]; !m.lost {
		return m.point(), nil
	}
	return Point{}, fmt.Errorf("%w: its history begins with a damaged log", ErrDamaged)
}
