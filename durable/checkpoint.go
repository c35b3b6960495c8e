package durable

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"

	"example.com/tenure"
)

// An automatic checkpoint is due after checkpointSegments segments, plus
// segmentsPerPart for each part of the last snapshot. A large state is thus
// rewritten less often.
const (
	checkpointSegments = 256
	segmentsPerPart    = 16
)

// Checkpoint replaces the records up to and including seq with a snapshot, which must
// hold the state after exactly those records. [Log.Read] provides a matching state and
// seq. The snapshot is streamed, and appends continue meanwhile. If a later checkpoint
// already exists, Checkpoint does nothing.
//
// No failure loses a record. The Log remains usable unless the error matches
// [ErrBroken]. [Options.Snapshot] makes checkpoints automatic.
func (l *Log) Checkpoint(ctx context.Context, seq uint64, snapshot io.Reader) error {
	select {
	case l.checkpointSlot <- struct{}{}:
		defer func() { <-l.checkpointSlot }()
	case <-ctx.Done():
		return opError("checkpoint", l.key, ctx.Err())
	}
	err := cmp.Or(l.usable(), l.lease.AssertHeld())
	if err == nil {
		err = l.checkpoint(ctx, seq, snapshot)
	}
	return opError("checkpoint", l.key, err)
}

func (l *Log) checkpoint(ctx context.Context, seq uint64, state io.Reader) error {
	l.mu.Lock()
	h, end := l.head, l.end
	l.mu.Unlock()
	switch {
	case l.options.Restore == nil:
		return errNoRestore
	case state == nil:
		return &tenure.InvalidError{Field: "snapshot", Value: "nil", Bound: "a reader"}
	case seq > end.seq:
		return &tenure.InvalidError{Field: "seq", Value: fmt.Sprint(seq), Bound: fmt.Sprintf("at most %d, the last record", end.seq)}
	case seq < h.snapshot.seq:
		return nil
	}
	first, err := l.store.segmentAfter(ctx, h, end, seq)
	if err != nil {
		return l.store.explainDamage(ctx, l.lease.Epoch(), err)
	}
	l.snapshots++ // parts of a failed upload may still arrive, so no number is reused
	s, err := l.store.putSnapshot(ctx, snapshot{epoch: l.lease.Epoch(), number: l.snapshots, seq: seq}, state)
	if err != nil {
		return err
	}
	h = h.withSnapshot(s, first)
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	if l.version, err = l.store.swapHead(ctx, l.version, h); err != nil {
		return l.fail(err)
	}
	l.mu.Lock()
	l.head = h
	l.mu.Unlock()
	_ = l.store.deleteObsolete(ctx, h) // the next checkpoint or Sweep deletes whatever remains
	return nil
}

// segmentAfter returns the number of the segment that holds, or will hold, record
// seq+1. It searches the stored segments so that a Log needs no index in memory.
func (k keyStore) segmentAfter(ctx context.Context, h head, end position, seq uint64) (uint64, error) {
	low := end.segment - min(end.seq-seq, end.segment-h.first) // no segment is empty
	for high := end.segment; high-low > 1; {
		middle := low + (high-low)/2
		s, err := k.getSegment(ctx, h.segment(middle))
		if err != nil {
			return 0, err
		}
		if s.firstSeq <= seq+1 {
			low = middle
		} else {
			high = middle
		}
	}
	return low, nil
}

// putSnapshot uploads the state and returns s with its number of parts.
func (k keyStore) putSnapshot(ctx context.Context, s snapshot, state io.Reader) (snapshot, error) {
	var part bytes.Buffer
	for ; ; s.parts++ {
		part.Reset()
		if _, err := part.ReadFrom(io.LimitReader(state, partBytes)); err != nil {
			return s, fmt.Errorf("read the snapshot: %w", err)
		}
		if part.Len() == 0 {
			return s, nil
		}
		ctx, cancel := context.WithTimeout(ctx, writeTimeout)
		err := k.put(ctx, s.part(s.parts), part.Bytes())
		cancel()
		if err != nil {
			return s, err
		}
	}
}

// checkpointIfDue starts an automatic checkpoint unless a checkpoint is running.
func (l *Log) checkpointIfDue() {
	l.mu.Lock()
	defer l.mu.Unlock()
	due := l.end.segment-l.head.first >= checkpointSegments+segmentsPerPart*l.head.snapshot.parts
	if !due || l.options.Snapshot == nil || l.failure != nil {
		return
	}
	select {
	case l.checkpointSlot <- struct{}{}:
		l.background.Go(func() {
			defer func() { <-l.checkpointSlot }()
			if err := l.checkpointState(l.lease.Context()); err != nil {
				_ = l.fail(fmt.Errorf("automatic checkpoint: %w", err)) // the next call reports it
			}
		})
	default:
	}
}

// checkpointState writes a checkpoint from Options.Snapshot.
func (l *Log) checkpointState(ctx context.Context) (err error) {
	defer catchPanic(&err)
	seq, state, err := l.captureState()
	if err != nil {
		return err
	}
	if closer, ok := state.(io.Closer); ok {
		defer closer.Close()
	}
	return l.checkpoint(ctx, seq, state)
}

func (l *Log) captureState() (uint64, io.Reader, error) {
	l.stateMu.Lock()
	defer l.stateMu.Unlock()
	if err := l.failed(); err != nil {
		return 0, nil, err // Apply may have failed halfway
	}
	state, err := l.options.Snapshot()
	return l.applied, state, err
}
