package durable

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"
)

// orphanTimeout limits how long Open tries to delete the parts of a crashed checkpoint.
const orphanTimeout = time.Second

// A position is the end of a log.
type position struct {
	segment uint64 // the next segment's number
	seq     uint64 // the last record's sequence number
}

// replay passes the log of a sealed head to the callbacks and returns its end.
func (k keyStore) replay(ctx context.Context, h head, options Options) (position, error) {
	end, orphans, err := k.survey(ctx, h)
	if err != nil {
		return position{}, err
	}
	at, err := k.replayTo(ctx, h, end, options)
	if err == nil && len(orphans) > 0 {
		ctx, cancel := context.WithTimeout(ctx, orphanTimeout)
		defer cancel()
		_ = k.backend.Delete(ctx, k.id, orphans) // Sweep deletes whatever remains
	}
	return at, err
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
		if err := k.restore(ctx, h.snapshot, part, options.Restore); err != nil {
			return position{}, err
		}
	}
	for segments.more() {
		s, err := segments.nextSegment()
		if err != nil {
			return at, err
		}
		if at.segment == h.first && s.firstSeq <= at.seq && at.seq < s.lastSeq() {
			s = segment{at.seq + 1, s.records[at.seq+1-s.firstSeq:]} // the snapshot covers the others
		}
		if s.firstSeq != at.seq+1 {
			return position{}, damagedError(k.path(h.segment(at.segment)), fmt.Sprintf("starts at record %d instead of %d", s.firstSeq, at.seq+1))
		}
		if err := options.applySegment(s); err != nil {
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

// survey returns the number after the tail's last segment, and the names of unused
// snapshot parts. The listing sees past a gap, which the replay then reports. The reads
// keep a stale listing from truncating the log.
func (k keyStore) survey(ctx context.Context, h head) (end uint64, orphans []string, err error) {
	end = h.tailStart()
	for name, err := range k.backend.List(ctx, k.id) {
		if err != nil {
			return 0, nil, fmt.Errorf("list segments: %w", err)
		}
		switch o, ok := parseObject(name); {
		case ok && o.number >= end && o == h.segment(o.number):
			end = o.number + 1
		case ok && o.snapshot && h.obsolete(o) && len(orphans) < deleteBatch:
			orphans = append(orphans, name)
		}
	}
	for ; ; end++ {
		_, err := k.backend.Get(ctx, k.id, h.segment(end).name())
		if errors.Is(err, ErrAbsent) {
			return end, orphans, nil
		}
		if err != nil {
			return 0, nil, fmt.Errorf("find the last segment: %w", err)
		}
	}
}

func (k keyStore) restore(ctx context.Context, s snapshot, part uint64, restore func(io.Reader) error) error {
	r := &snapshotReader{parts: k.fetch(ctx, s.part, part, s.parts, windowBytes/partBytes)}
	defer r.parts.stop()
	err := restore(r)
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
	parts  *fetcher
	unread []byte
	err    error
}

func (r *snapshotReader) Read(p []byte) (int, error) {
	for len(r.unread) == 0 && r.err == nil {
		if !r.parts.more() {
			return 0, io.EOF
		}
		part := r.parts.next()
		r.unread, r.err = part.payload, part.err
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, r.err
}
