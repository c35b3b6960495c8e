package durable

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
)

// RetentionOff is the retention that ends the recording of history, and lets [Store.Sweep]
// delete all of it.
const RetentionOff time.Duration = -1

// SetRetention sets how long the replaced states of every key stay recoverable: see
// [Store.History]. A key records history from its next Open. [Store.Sweep] deletes what
// has expired, and [Store.Erase] deletes a key's history immediately.
//
// Version 0.3.0 cannot open a key that records history, so SetRetention fails while such a
// replica is a member of the fleet. cluster can be nil if the store is bound to no fleet.
func (s *Store) SetRetention(ctx context.Context, cluster Cluster, fleet string, d time.Duration) error {
	if err := s.setRetention(ctx, binding{s, cluster, keys.Fleet(fleet)}, d); err != nil {
		return fmt.Errorf("durable: set the retention: %w", err)
	}
	return nil
}

func (s *Store) setRetention(ctx context.Context, b binding, d time.Duration) error {
	if d <= 0 && d != RetentionOff {
		return &tenure.InvalidError{Field: "retention", Value: d.String(), Bound: "positive, or RetentionOff"}
	}
	needed := noRequirement
	if d > 0 {
		needed = historySupport
	}
	return b.change(ctx, needed, func(id *identityRecord) { id.Retention = d })
}

// cutoff returns the time up to which history has expired. A retention that is not set expires
// nothing, because the Adopt of 0.3.0 drops the setting.
func (s *Store) cutoff(id Identity) int64 {
	switch id.Retention {
	case 0:
		return math.MinInt64
	case RetentionOff:
		return math.MaxInt64
	}
	return s.now().UnixNano() - int64(id.Retention)
}

// retained passes the live log and then each chapter that has not expired to f, newest
// first. It returns the chapter at which it had to stop because it is absent or damaged.
//
// A chapter expires only together with all earlier ones, so that one slow clock cannot cut
// them off. It is needed until the next log's start has expired too.
func (k keyStore) retained(ctx context.Context, h head, cutoff int64, f func(*chapter) error) (unread upload, err error) {
	for c := liveChapter(h); ; {
		id, spans := c.head.lineage.Past, c.earlier
		if err := f(c); err != nil || id == (upload{}) {
			return upload{}, err
		}
		older, err := k.readChapter(ctx, id)
		if err == nil && older != nil {
			spans = older.spans()
		}
		expired := c.head.lineage.Since <= cutoff && !slices.ContainsFunc(spans, func(s span) bool { return s.MaxTime > cutoff })
		switch {
		case expired && (err == nil || errors.Is(err, ErrDamaged)):
			return upload{}, nil
		case err != nil || older == nil:
			return id, err
		}
		c = older
	}
}

// sweepHistory deletes what has expired, and the chapters that no head can name.
func (k keyStore) sweepHistory(ctx context.Context, cutoff int64) error {
	h, _, err := k.readHead(ctx)
	switch {
	case err != nil || h.lost():
		return err
	case h.empty():
		return k.eraseHistory(ctx, h.seal)
	}
	kept, oldest := make(map[upload]bool), h
	unread, err := k.retained(ctx, h, cutoff, func(c *chapter) error {
		kept[c.id], oldest = true, c.head
		return nil
	})
	if err != nil && !errors.Is(err, ErrDamaged) {
		return err
	}
	return cmp.Or(err, k.deletePast(ctx, func(p pastObject) bool {
		if p.kind == partKind {
			return unread == upload{} && p.compare(oldest.firstUpload()) < 0
		}
		return !kept[p.upload] && h.decided(p.upload) && p.compare(unread) > 0
	}))
}

// decided reports whether no later head can add a chapter to the history.
func (h head) decided(chapter upload) bool {
	return chapter.Epoch < h.seal || chapter.compare(h.lineage.Past) <= 0
}

// firstUpload precedes or equals every upload that this log or a later one needs.
func (h head) firstUpload() upload {
	if base := h.snapshot.layers()[0]; base.epoch != 0 {
		return upload{base.epoch, base.number}
	}
	return upload{Epoch: h.segment(h.first).epoch}
}

// verifyHistory reads every object of the chapters that have not expired. It checks again
// after it has found damage, which a concurrent Sweep or Erase may explain.
func (s *Store) verifyHistory(ctx context.Context, k keyStore) (err error) {
	for range 2 {
		id, idErr := s.checkIdentity(ctx)
		h, _, headErr := k.readHead(ctx)
		if err = cmp.Or(idErr, headErr); err == nil {
			err = k.verifyChapters(ctx, h, s.cutoff(id))
		}
		if !errors.Is(err, ErrDamaged) {
			return err
		}
	}
	return fmt.Errorf("the log is intact, but some earlier states cannot be restored: %w", err)
}

func (k keyStore) verifyChapters(ctx context.Context, h head, cutoff int64) error {
	seen := make(map[object]bool)
	unread, err := k.retained(ctx, h, cutoff, func(c *chapter) (err error) {
		past := k.withPast(c)
		for n := uint64(0); n < c.head.snapshot.parts && err == nil; n++ {
			o := c.head.snapshot.part(n)
			if !seen[o] && c.id != (upload{}) && !c.losses.Parts {
				_, err = past.get(ctx, o)
			}
			seen[o] = true
		}
		for n := 0; n < len(c.segments) && err == nil; n++ {
			_, err = past.getSegment(ctx, c.head.segment(c.head.first+uint64(n)))
		}
		return err
	})
	if err != nil || unread == (upload{}) {
		return err
	}
	// A copy has no chapters, and a shorter retention may have expired them.
	left, err := k.listPast(ctx, func(p pastObject) bool { return p.kind != partKind && p.compare(unread) <= 0 })
	if len(left) > 0 {
		return damagedError(k.attic().id+"/"+pastObject{indexKind, unread, 0}.name(), "missing")
	}
	return err
}
