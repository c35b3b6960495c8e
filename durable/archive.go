package durable

import (
	"context"
	"errors"
)

// readSegments adds the segments before end to c, and passes each payload to keep. Damage
// ends the chapter, because it must not prevent its own repair.
func (k keyStore) readSegments(ctx context.Context, c *chapter, end uint64, keep func(*entry, []byte) error) error {
	h := c.head
	segments := k.fetchSegments(ctx, h, h.first, end)
	defer segments.stop()
	for at := (position{h.first, h.snapshot.seq}); segments.more(); {
		var s segment
		f := segments.next()
		if f.err == nil {
			s, f.err = decodeSegment(k.path(f.object), f.payload)
		}
		if f.err == nil {
			f.err = k.checkOrder(h, at, s.firstSeq, s.lastSeq())
		}
		if c.losses.Segments = errors.Is(f.err, ErrDamaged); c.losses.Segments {
			return nil
		} else if f.err != nil {
			return f.err
		}
		e := entry{FirstSeq: s.firstSeq, LastSeq: s.lastSeq(), Time: s.time}
		if err := keep(&e, f.payload); err != nil {
			return err
		}
		c.segments, at = append(c.segments, e), position{at.segment + 1, s.lastSeq()}
	}
	return nil
}

// archive copies h's segments before end into a chapter, and also its snapshot if that is
// about to be replaced. The chapter becomes part of the history when a head names it.
func (k keyStore) archive(ctx context.Context, id upload, h head, end uint64, withSnapshot bool) (*chapter, error) {
	k.compress = k.compress && h.compressed
	c := liveChapter(h)
	var (
		previous *chapter
		err      error
	)
	if len(c.earlier) > 0 {
		previous, err = k.readChapter(ctx, h.lineage.Past)
	}
	c.id = id
	if err == nil && previous != nil {
		c.earlier = previous.spans()
	} else if err == nil || errors.Is(err, ErrDamaged) {
		err = k.createAttic(ctx)
	}
	if err == nil {
		err = k.archiveSegments(ctx, c, end)
	}
	for n := uint64(0); withSnapshot && n < h.snapshot.parts && err == nil; n++ {
		if err = k.archivePart(ctx, h.snapshot, n); errors.Is(err, ErrDamaged) {
			c.losses.Parts, err = true, nil
		}
	}
	if err != nil {
		return nil, err
	}
	return c, k.putIndex(ctx, c)
}

// archiveSegments stores the payloads in as few packs as possible, without splitting one.
func (k keyStore) archiveSegments(ctx context.Context, c *chapter, end uint64) error {
	size := int(min((end-c.head.first)*uint64(k.buffers.segments.bytes()), partBytes))
	share, err := k.buffers.archives.Acquire(ctx, size)
	if err != nil {
		return err
	}
	defer share.Release()
	pack, next := make([]byte, 0, size), pastObject{packKind, c.id, 0}
	flush := func() error {
		defer func() { pack, next.part = pack[:0], next.part+1 }() // putPast has framed a copy
		return k.putPast(ctx, next, pack)
	}
	err = k.readSegments(ctx, c, end, func(e *entry, payload []byte) (err error) {
		if len(pack) > 0 && len(pack)+len(payload) > partBytes {
			err = flush()
		}
		e.Pack, e.Start, e.End = uint32(next.part), uint32(len(pack)), uint32(len(pack)+len(payload))
		pack = append(pack, payload...)
		return err
	})
	if err != nil || len(pack) == 0 {
		return err
	}
	return flush()
}

func (k keyStore) archivePart(ctx context.Context, s snapshot, n uint64) error {
	size := k.buffers.parts.bytes()
	if s.isFull(n) {
		size = partBytes
	}
	share, err := k.buffers.archives.Acquire(ctx, size)
	if err != nil {
		return err
	}
	defer share.Release()
	part, err := k.get(ctx, s.part(n))
	if err != nil {
		return err
	}
	k.buffers.parts.observe(len(part))
	if err = k.putPast(ctx, pastPart(s.part(n)), part); err != nil {
		// A backend may refuse to replace a failed checkpoint's copy, whose compression can differ.
		if _, missing := k.getPast(ctx, pastPart(s.part(n))); missing == nil {
			return nil
		}
	}
	return err
}

// archiveFor stores what snapshot s replaces, given the first segment that it does not
// fully cover. It returns the lineage of the head that publishes s.
//
// idleAt is the time at which the checkpoint began, if its Log had not appended anything.
// Only such a checkpoint can change the state without a record, as an import does.
func (l *Log) archiveFor(ctx context.Context, id identityRecord, h head, end position, s snapshot, first uint64, idleAt int64) (lineage, error) {
	if !h.hasHistory() || l.compacting && id.Retention == RetentionOff {
		return lineage{}, nil
	}
	next := lineage{Since: l.now().UnixNano(), Writer: s.epoch}
	if !id.records() {
		return next, nil
	}
	if first < end.segment { // the snapshot may end inside this segment
		partly, err := l.store.getSegment(ctx, h.segment(first))
		if err != nil {
			return next, err
		}
		if partly.firstSeq <= s.seq {
			first++
		}
	}
	k := l.store
	k.compress = id.compresses()
	c, err := k.archive(ctx, upload{s.epoch, s.number}, h, first, len(s.bases) == 0)
	if err != nil {
		return next, err
	}
	all := c.moments()
	switch last := all[len(all)-1]; {
	case last.lost:
		next.Since = max(next.Since, last.time)
	case l.compacting && last.time > next.Since+int64(maxClockLead):
		next.Writer = last.Epoch // with its wrong time, the state before it would never expire
	case idleAt != 0 && s.seq == end.seq:
		next.Since = max(idleAt, last.time) // a slow clock must not backdate the state
	default:
		next.Since, next.Writer = last.time, last.Epoch
	}
	next.Past = c.id
	return next, nil
}
