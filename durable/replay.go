package durable

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"sync"
)

// readAhead is how many segments a replay fetches concurrently.
const readAhead = 8

// A position is the end of a log.
type position struct {
	segment uint64 // the next segment's number
	seq     uint64 // the last record's sequence number
}

// replay passes the log of a sealed head to the callbacks and returns its end.
func (k keyStore) replay(ctx context.Context, h head, options Options) (position, error) {
	end, err := k.tailEnd(ctx, h)
	if err != nil {
		return position{}, err
	}
	if h.snapshot.epoch != 0 {
		if err := k.restore(ctx, h.snapshot, options.Restore); err != nil {
			return position{}, err
		}
	}
	at := position{h.first, h.snapshot.seq}
	for s, err := range k.segments(ctx, h, end) {
		if err != nil {
			return position{}, err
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

// tailEnd returns the number after the tail's last segment. The listing sees past a
// gap, which the replay then reports. The reads keep a stale listing from
// truncating the log.
func (k keyStore) tailEnd(ctx context.Context, h head) (uint64, error) {
	end := h.tailStart()
	for name, err := range k.backend.List(ctx, k.id) {
		if err != nil {
			return 0, fmt.Errorf("list segments: %w", err)
		}
		if o, ok := parseObject(name); ok && o.number >= end && o == h.segment(o.number) {
			end = o.number + 1
		}
	}
	for ; ; end++ {
		_, err := k.backend.Get(ctx, k.id, h.segment(end).name())
		if errors.Is(err, ErrAbsent) {
			return end, nil
		}
		if err != nil {
			return 0, fmt.Errorf("find the last segment: %w", err)
		}
	}
}

// segments yields the head's segments before end, in order.
func (k keyStore) segments(ctx context.Context, h head, end uint64) iter.Seq2[segment, error] {
	return func(yield func(segment, error) bool) {
		for n := h.first; n < end; n += readAhead {
			var (
				segments [readAhead]segment
				errs     [readAhead]error
				reads    sync.WaitGroup
			)
			count := min(readAhead, end-n)
			for i := range count {
				reads.Go(func() { segments[i], errs[i] = k.getSegment(ctx, h.segment(n+i)) })
			}
			reads.Wait()
			for i := range count {
				if !yield(segments[i], errs[i]) {
					return
				}
			}
		}
	}
}

func (k keyStore) restore(ctx context.Context, s snapshot, restore func(io.Reader) error) error {
	r := &snapshotReader{ctx: ctx, store: k, snapshot: s}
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
	ctx      context.Context
	store    keyStore
	snapshot snapshot
	next     uint64
	unread   []byte
	err      error
}

func (r *snapshotReader) Read(p []byte) (int, error) {
	for len(r.unread) == 0 && r.err == nil {
		if r.next == r.snapshot.parts {
			return 0, io.EOF
		}
		r.unread, r.err = r.store.get(r.ctx, r.snapshot.part(r.next))
		r.next++
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, r.err
}
