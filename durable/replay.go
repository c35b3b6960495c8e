package durable

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"time"
)

// orphanTimeout limits how long Open tries to delete the parts of a crashed checkpoint.
const orphanTimeout = time.Second

// A position is the end of a log.
type position struct {
	segment uint64 // the next segment's number
	seq     uint64 // the last record's sequence number
}

// replay passes the log of a sealed head to the callbacks and returns its end. It also returns
// the last gap among the segments that a resumed state did not need.
func (k keyStore) replay(ctx context.Context, h head, options Options) (at position, gap uint64, err error) {
	end, found, err := k.survey(ctx, h)
	if err == nil {
		at, err = k.replayTo(ctx, h, end, options)
	}
	if err != nil {
		return at, 0, err
	}
	if len(found.orphans) > 0 {
		ctx, cancel := context.WithTimeout(ctx, orphanTimeout)
		defer cancel()
		_ = k.deleteUnused(ctx, found.orphans, h.obsolete) // Sweep deletes whatever remains
	}
	return at, k.lastGap(ctx, h, min(options.Resume.Segment, end), found.segments), nil
}

// replayTo passes the snapshot and the segments before end to the callbacks. If it cannot
// read a segment, it returns the position before that segment.
func (k keyStore) replayTo(ctx context.Context, h head, end uint64, options Options) (position, error) {
	part, at, resumed := h.resume(options.Resume, end)
	if !resumed {
		if err := options.reset(); err != nil {
			return position{}, err
		}
	}
	segments := k.fetchSegments(ctx, h, at.segment, end)
	defer segments.stop()
	if part < h.snapshot.parts || !resumed && h.snapshot.epoch != 0 {
		err := k.restore(ctx, h.snapshot, part, options)
		if resumed && errors.Is(err, ErrDamaged) { // the fault may lie with the kept state
			options.Resume = nowhere
			return k.replayTo(ctx, h, end, options)
		}
		if err != nil {
			return position{}, err
		}
	}
	for options.progress(h.position("", at)); segments.more(); options.progress(h.position("", at)) {
		s, err := segments.nextSegment()
		if errors.Is(err, ErrDamaged) {
			err = gapError(at.seq, err)
		}
		if err != nil {
			return at, err
		}
		if err := k.checkOrder(h, at, s.firstSeq, s.lastSeq()); err != nil {
			return position{}, err
		}
		if err := options.applySegment(s.after(at.seq)); err != nil {
			return position{}, err
		}
		at = position{at.segment + 1, s.lastSeq()}
	}
	return at, nil
}

func (o Options) applySegment(s segment) error {
	for i, record := range s.records {
		seq := s.firstSeq + uint64(i)
		if err := o.Apply(seq, record); err != nil {
			return fmt.Errorf("apply record %d: %w", seq, err)
		}
	}
	return nil
}

// An inventory is what the listing of a key has shown.
type inventory struct {
	segments []uint64 // the numbers of those in the log
	orphans  []string // the names of unused snapshot parts
}

// survey returns the end of a sealed head's segments.
func (k keyStore) survey(ctx context.Context, h head) (end uint64, found inventory, err error) {
	end, err = k.findEnd(ctx, h, math.MaxUint64, func(o object, name string) {
		if o.snapshot && h.obsolete(o) && len(found.orphans) < deleteBatch {
			found.orphans = append(found.orphans, name)
		} else if !o.snapshot && h.names(o) {
			found.segments = append(found.segments, o.number)
		}
	})
	return end, found, err
}

// restore passes the snapshot to options.Restore, from a part or from options.Resume within it.
func (k keyStore) restore(ctx context.Context, s snapshot, part uint64, options Options) error {
	r := &snapshotReader{snapshot: s, options: options, parts: k.fetchParts(ctx, s, part)}
	defer r.parts.stop()
	err := options.Restore(r)
	if r.err != nil {
		return r.err // even if the callback ignored it
	}
	if err != nil {
		return fmt.Errorf("restore the snapshot: %w", err)
	}
	return nil
}

// A snapshotReader streams a snapshot, one verified part at a time.
type snapshotReader struct {
	snapshot snapshot
	options  Options
	parts    *fetcher
	at       Position // of unread
	unread   []byte
	err      error
}

func (r *snapshotReader) Read(p []byte) (int, error) {
	for len(r.unread) == 0 && r.err == nil {
		if !r.parts.more() {
			return 0, io.EOF
		}
		r.unread = nil // it would keep the last part in memory during the wait
		part := r.parts.next()
		r.at = r.snapshot.start(part.object, r.options.Resume)
		r.unread, r.err = part.payload[min(r.at.Offset, uint64(len(part.payload))):], part.err
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	if r.err == nil {
		r.at.Offset += uint64(n)
		r.options.progress(r.at)
	}
	return n, r.err
}
