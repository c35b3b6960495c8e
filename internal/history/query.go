package history

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"time"

	"example.com/tenure/internal/fleet/keys"
)

// MaxLimit is the largest [Query.Limit].
const MaxLimit = 1000

// A Query selects events of one key.
type Query struct {
	Key    string
	At     time.Time // if set, skips later events and determines the owner at that time
	Before uint64    // if set, skips events from this log index on
	Limit  int       // exceeded only to complete a log entry
}

// A Page is the result of a [Query]. Its JSON is that of the HTTP API.
type Page struct {
	Events []Event `json:"events"`           // newest first
	Before uint64  `json:"before,omitempty"` // selects the next page; 0 after the last
	// At is the tenure at Query.At. It is nil if a gap hides it.
	At *Tenure `json:"at,omitempty"`
	// Next is the first change or gap after Query.At.
	Next *Event `json:"next,omitempty"`
}

// Query returns events of a key. current is the key's tenure, read before the call, or
// nil if the node may be behind the cluster: then history ends with a gap.
func (l *Log) Query(ctx context.Context, q Query, current *Tenure) (Page, error) {
	if err := l.startReading(ctx); err != nil {
		return Page{}, err
	}
	defer l.stopReading()
	page := Page{Events: []Event{}}
	// owner is the tenure at q.At, derived by undoing the later events.
	owner, reached := current, q.At.IsZero()
	for e := range l.keyEvents(ctx, q.Key, current == nil) {
		if !reached {
			later := e.Time.After(q.At)
			switch {
			case later && e.Cause == Gap:
				owner, later = nil, e.Since.After(q.At)
			case later:
				owner = &e.From
			case e.Cause != Gap:
				owner = &e.To
			}
			reached = !later
			if later {
				page.Next = &e
				continue
			}
		}
		if q.Before != 0 && e.Index >= q.Before {
			continue
		}
		if n := len(page.Events); n >= max(q.Limit, 1) && e.Index != page.Events[n-1].Index {
			page.Before = page.Events[n-1].Index
			break
		}
		page.Events = append(page.Events, e)
	}
	if !reached { // history is complete, and the key was first acquired later
		owner = &Tenure{}
	}
	if !q.At.IsZero() {
		page.At = owner
	}
	return page, ctx.Err()
}

// keyEvents yields the events of a key and the gaps between them, newest first.
func (l *Log) keyEvents(ctx context.Context, key string, behind bool) iter.Seq[Event] {
	s := &l.others
	if keys.Split(key).Kind == keys.Tenant {
		s = &l.tenants
	}
	blocks := l.blocks(s)
	return func(yield func(Event) bool) {
		// gap ends where the blocks that were read so far begin.
		gap, started := Event{Cause: Gap, Time: time.Now().UTC()}, false
		for b := range blocks {
			if !started {
				started, gap.Index = true, b.through
				if behind {
					gap.Index++
				}
			}
			if b.after == b.through {
				continue
			}
			gap.Since = timeOf(b.last)
			if ctx.Err() != nil || b.through != gap.Index && !yield(gap) {
				return
			}
			for _, e := range slices.Backward(b.decode(key)) {
				if e.Key == key && !yield(e) {
					return
				}
			}
			gap = Event{Cause: Gap, Index: b.after, Time: timeOf(b.first)}
		}
		if gap.Index != 0 {
			yield(gap)
		}
	}
}

// recentBytes is how much of each stream Recent reads.
const recentBytes = 1 << 20

// Recent returns up to limit recent changes, newest first, of the keys with a prefix
// that match accepts. It omits gaps and the keys by which fleets coordinate.
func (l *Log) Recent(ctx context.Context, prefix string, limit int, match func(Event) bool) ([]Event, error) {
	if err := l.startReading(ctx); err != nil {
		return nil, err
	}
	defer l.stopReading()
	var events []Event
	for _, s := range l.streams() {
		enough, read := len(events)+limit, 0
		for b := range l.blocks(s) {
			for _, e := range slices.Backward(b.decode(prefix)) {
				if len(events) < enough && !keys.Split(e.Key).IsMessage() && match(e) {
					events = append(events, e)
				}
			}
			if read += b.size(); len(events) == enough || read > recentBytes {
				break
			}
		}
	}
	slices.SortStableFunc(events, func(a, b Event) int { return cmp.Compare(b.Index, a.Index) })
	return events[:min(len(events), limit)], nil
}

func (l *Log) blocks(s *stream) iter.Seq[block] {
	l.mu.Lock()
	defer l.mu.Unlock()
	return s.newestFirst()
}

func (l *Log) startReading(ctx context.Context) error {
	select {
	case l.reading <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("waiting for other history queries: %w", ctx.Err())
	}
}

func (l *Log) stopReading() { <-l.reading }
