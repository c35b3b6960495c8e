package durable

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable/internal/contract"
	"example.com/tenure/durable/internal/inflight"
)

// cleanupTimeout limits the removal of a failed checkpoint, which outlives its context.
const cleanupTimeout = 5 * time.Second

var errNilSnapshot = &tenure.InvalidError{Field: "snapshot", Value: "nil", Bound: "a reader"}

// Checkpoint replaces the records up to and including seq with a snapshot, which must
// hold the state after exactly those records. [Log.Read] provides a matching state and
// seq. The snapshot is streamed, and appends continue meanwhile. If a later checkpoint
// already exists, Checkpoint does nothing.
//
// A failure loses no record, and the parts that were uploaded are deleted. The Log
// remains usable unless the error matches [ErrBroken]. [Options.Snapshot] makes
// checkpoints automatic.
func (l *Log) Checkpoint(ctx context.Context, seq uint64, snapshot io.Reader) error {
	if err := l.takeCheckpointSlot(ctx); err != nil {
		return opError("checkpoint", l.key, err)
	}
	defer func() { <-l.checkpointSlot }()
	err := cmp.Or(l.usable(), l.lease.AssertHeld())
	if err == nil {
		err = l.checkpoint(ctx, seq, snapshot)
		l.stats.countCheckpoint(l.key, err)
	}
	return opError("checkpoint", l.key, err)
}

func (l *Log) takeCheckpointSlot(ctx context.Context) error {
	select {
	case l.checkpointSlot <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// checkpoint requires the checkpoint slot.
func (l *Log) checkpoint(ctx context.Context, seq uint64, state io.Reader) error {
	err := l.settle(ctx) // so at most one failed upload takes up space
	if err == nil {
		if err = l.writeCheckpoint(ctx, seq, state); err != nil {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
			defer cancel()
			if settleErr := l.settle(ctx); errors.Is(settleErr, ErrSealed) {
				err = settleErr
			}
		}
	}
	if errors.Is(err, ErrSealed) {
		return l.fail(err)
	}
	return err
}

func (l *Log) writeCheckpoint(ctx context.Context, seq uint64, state io.Reader) error {
	l.mu.Lock()
	h, end, idleAt := l.head, l.end, int64(0)
	if _, unchanged := state.(contract.Unchanged); l.timed && !l.appended && !unchanged {
		idleAt = l.now().UnixNano()
	}
	l.mu.Unlock()
	switch {
	case l.options.Restore == nil:
		return errNoRestore
	case state == nil:
		return errNilSnapshot
	case seq > end.seq:
		return &tenure.InvalidError{Field: "seq", Value: fmt.Sprint(seq), Bound: fmt.Sprintf("at most %d, the last record", end.seq)}
	case seq < h.snapshot.seq:
		return nil
	}
	first, err := l.store.segmentAfter(ctx, h, end, seq)
	if err != nil {
		return l.explainDamage(ctx, h, err)
	}
	l.snapshots++ // parts of a failed upload may still arrive, so no number is reused
	l.unsettledParts = true
	s := snapshot{epoch: l.lease.Epoch(), number: l.snapshots, seq: seq}
	if _, ok := state.(extension); ok {
		s.parts, s.bases = h.snapshot.parts, h.snapshot.layers()
	}
	if s, err = l.store.putSnapshot(ctx, s, state); err != nil {
		return err
	}
	var id identityRecord
	if h.hasHistory() {
		id, _ = l.parent.checkRecord(ctx) // without the settings, the history simply continues
		h.compressed = h.compressed || id.compresses() && id.records()
	}
	l.unsettledSwap = true
	names, err := l.confirmUpload(ctx, h, s)
	if err != nil {
		return err
	}
	if h.lineage, err = l.archiveFor(ctx, id, h, end, s, first, idleAt); err != nil {
		return err
	}
	h = h.withSnapshot(s, first)
	version, err := l.store.swapHead(ctx, l.version, h)
	if err != nil {
		return err
	}
	l.setHead(h, version)
	l.unsettledParts = false
	_ = l.store.deleteUnused(ctx, names, h.obsolete) // the next checkpoint or Sweep deletes whatever remains
	if len(s.bases) > 0 && id.Retention > 0 {
		l.dateBase(ctx, h)
	}
	return nil
}

func (l *Log) setHead(h head, version string) {
	l.version, l.unsettledSwap = version, false
	l.mu.Lock()
	defer l.mu.Unlock()
	if h.snapshot.epoch != l.head.snapshot.epoch || h.snapshot.number != l.head.snapshot.number {
		l.failedAt, l.checkpointErr = 0, nil
		if len(h.snapshot.bases) == 0 {
			l.replacedSince = h.replacedSince(l.end.segment > h.first)
		}
	}
	l.head = h
	l.reportBacklogLocked()
}

// settle cleans up after a failed checkpoint. Its swap may have succeeded or may still
// arrive, so the head is rewritten first. Only then is it certain which parts are unused.
func (l *Log) settle(ctx context.Context) error {
	for l.unsettledParts {
		h, version, err := l.readOwnHead(ctx)
		if errors.Is(err, ErrSealed) {
			_ = l.store.deleteObsolete(ctx, h) // Sweep deletes whatever remains
			if l.timed && h.empty() {
				_ = l.store.eraseHistory(ctx, h.seal) // the chapter may have arrived after the Erase
			}
		}
		if err == nil && l.unsettledSwap {
			if version, err = l.store.swapHead(ctx, version, h); errors.Is(err, errSuperseded) {
				continue
			}
		}
		if err != nil {
			return err
		}
		l.setHead(h, version)
		err = l.store.deleteWhere(ctx, func(o object) bool {
			return h.obsolete(o) || o.snapshot && o.epoch == h.seal && !h.snapshot.has(o)
		})
		if err == nil && l.timed {
			err = l.store.deletePast(ctx, func(p pastObject) bool { return p.kind != partKind && p.Epoch == h.seal && !h.decided(p.upload) })
		}
		if err != nil {
			return fmt.Errorf("delete a failed checkpoint: %w", err)
		}
		l.unsettledParts = false
	}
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
func (k keyStore) putSnapshot(ctx context.Context, s snapshot, state io.Reader) (_ snapshot, err error) {
	defer catchPanic(&err)
	for ; ; s.parts++ {
		if stored, err := k.putPart(ctx, s.part(s.parts), state); !stored {
			return s, err
		}
	}
}

// putPart uploads the next part of the state, and reports false if there is none. A small
// part does not wait for memory.
func (k keyStore) putPart(ctx context.Context, o object, state io.Reader) (bool, error) {
	part, err := io.ReadAll(io.LimitReader(state, inflight.Small))
	if len(part) == inflight.Small && err == nil {
		share, waitErr := k.buffers.writes.Acquire(ctx, partBytes)
		if waitErr != nil {
			return false, waitErr
		}
		defer share.Release()
		reclaim := share.Lend()
		part, err = io.ReadAll(io.LimitReader(io.MultiReader(bytes.NewReader(part), state), partBytes))
		reclaim()
		share.Resize(len(part))
	}
	if err != nil {
		return false, fmt.Errorf("read the snapshot: %w", err)
	}
	if len(part) == 0 {
		return false, nil
	}
	err = k.put(ctx, o, part)
	return err == nil, err
}
