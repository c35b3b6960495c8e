package durable

import (
	"context"
	"errors"
	"fmt"
)

// findEnd returns the number after the tail's last segment, and passes each listed object
// to see. The listing sees past a gap, which the reader of the segments then reports. So
// that a stale listing cannot truncate the log, it then reads up to lag further segments.
func (k keyStore) findEnd(ctx context.Context, h head, lag uint64, see func(o object, name string)) (uint64, error) {
	end := h.tailStart()
	for name, err := range k.backend.List(ctx, k.id) {
		if err != nil {
			return 0, fmt.Errorf("list segments: %w", err)
		}
		if o, ok := parseObject(name); ok {
			see(o, name)
			if o.number >= end && o == h.segment(o.number) {
				end = o.number + 1
			}
		}
	}
	for ; lag > 0; end, lag = end+1, lag-1 {
		if _, err := k.backend.Get(ctx, k.id, h.segment(end).name()); errors.Is(err, ErrAbsent) {
			break
		} else if err != nil {
			return 0, fmt.Errorf("find the last segment: %w", err)
		}
	}
	return end, nil
}

// firstGap returns the number of the tail's first segment that is not among the objects.
func (h head) firstGap(objects map[object]bool) uint64 {
	end := h.tailStart()
	for objects[h.segment(end)] {
		end++
	}
	return end
}

// checkOrder fails unless a segment with the given records continues the log at a
// position. Only the first segment may also hold records that the snapshot covers.
func (k keyStore) checkOrder(h head, at position, firstSeq, lastSeq uint64) error {
	if firstSeq == at.seq+1 || at.segment == h.first && firstSeq <= at.seq && at.seq < lastSeq {
		return nil
	}
	return damagedError(k.path(h.segment(at.segment)), fmt.Sprintf("starts at record %d instead of %d", firstSeq, at.seq+1))
}

// after returns the segment without the records up to seq, which is at most its last.
func (s segment) after(seq uint64) segment {
	if seq >= s.firstSeq {
		s.firstSeq, s.records = seq+1, s.records[seq+1-s.firstSeq:]
	}
	return s
}
