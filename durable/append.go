package durable

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"example.com/tenure"
)

// writeTimeout limits the write of one segment or snapshot part, so that a hung
// connection cannot block a key for as long as its lease is renewed.
const writeTimeout = 30 * time.Second

// A batch is the appends that share one segment.
type batch struct {
	segment
	size int
	done chan struct{} // closed once firstSeq and err are set
	err  error
}

// Append stores a record, passes it to [Options.Apply] and returns its sequence
// number, which starts at 1. A nil error means that every later owner will see the
// record. Concurrent calls share one write. The caller must not hold a lock that
// Apply takes.
//
// After [tenure.ErrInvalid] or [ErrCheckpointRequired] nothing was written. After any
// other error the record may or may not be stored. Cancelling ctx stops the wait but
// not the write, and leaves the Log usable. A failed write breaks the Log: see
// [ErrBroken].
func (l *Log) Append(ctx context.Context, record []byte) (seq uint64, err error) {
	seq, err = l.append(ctx, record)
	return seq, opError("append to", l.key, err)
}

func (l *Log) append(ctx context.Context, record []byte) (uint64, error) {
	if len(record) > MaxRecordBytes {
		return 0, &tenure.InvalidError{Field: "record", Value: fmt.Sprintf("of %d bytes", len(record)), Bound: fmt.Sprintf("at most %d bytes", MaxRecordBytes)}
	}
	if err := cmp.Or(ctx.Err(), l.lease.AssertHeld()); err != nil {
		return 0, err
	}
	b, index, err := l.enqueue(bytes.Clone(record))
	if err != nil {
		return 0, err
	}
	select {
	case <-b.done:
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	// The seal does not reveal a Forget during the write; the gate does.
	if err := cmp.Or(b.err, l.lease.AssertHeld()); err != nil {
		return 0, err
	}
	return b.firstSeq + uint64(index), nil
}

// enqueue returns the record's batch and its index there.
func (l *Log) enqueue(record []byte) (*batch, int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usableLocked(); err != nil {
		return nil, 0, err
	}
	if len(l.head.runs) >= maxRuns {
		return nil, 0, fmt.Errorf("%w after %d tenures; call Checkpoint or set Options.Snapshot", ErrCheckpointRequired, maxRuns)
	}
	if len(l.queue) == 0 || l.queue[len(l.queue)-1].size+len(record) > MaxRecordBytes {
		l.queue = append(l.queue, &batch{done: make(chan struct{})})
	}
	b := l.queue[len(l.queue)-1]
	b.records = append(b.records, record)
	b.size += lengthBytes + len(record)
	if !l.flushing {
		l.flushing = true
		l.background.Go(l.flush)
	}
	return b, len(b.records) - 1, nil
}

// flush commits the queued batches one at a time, so the log never has a gap.
func (l *Log) flush() {
	for b, end := l.dequeue(); b != nil; b, end = l.dequeue() {
		b.firstSeq = end.seq + 1
		b.err = l.commit(end.segment, b.segment)
		close(b.done)
		l.checkpointIfDue()
	}
}

func (l *Log) dequeue() (*batch, position) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.queue) == 0 {
		l.flushing = false
		return nil, l.end
	}
	b := l.queue[0]
	l.queue[0], l.queue = nil, l.queue[1:]
	return b, l.end
}

func (l *Log) commit(number uint64, s segment) error {
	if err := l.failed(); err != nil {
		return err // a failed write may still arrive, so its name cannot be reused
	}
	if err := l.writeSegment(number, s); err != nil {
		return l.fail(err)
	}
	l.mu.Lock()
	l.end = position{number + 1, s.lastSeq()}
	l.mu.Unlock()

	l.stateMu.Lock()
	defer l.stateMu.Unlock()
	if err := l.apply(s); err != nil {
		return l.fail(err)
	}
	l.applied = s.lastSeq()
	return nil
}

// writeSegment writes first and checks the seal second. A successor seals first and
// reads second, so it sees every segment that passed the check.
func (l *Log) writeSegment(number uint64, s segment) error {
	ctx, cancel := context.WithTimeout(l.lease.Context(), writeTimeout)
	defer cancel()
	if err := l.store.put(ctx, object{epoch: l.lease.Epoch(), number: number}, encodeSegment(s)); err != nil {
		return err
	}
	err := l.checkSeal(ctx)
	if errors.Is(err, ErrSealed) {
		_ = l.store.sweep(ctx) // the segment may have arrived after an Erase; Sweep retries
	}
	return err
}

func (l *Log) apply(s segment) (err error) {
	defer catchPanic(&err)
	return l.options.applySegment(s)
}
