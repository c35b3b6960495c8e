package durable

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"time"
)

// An automatic checkpoint is due after checkpointSegments segments, plus
// segmentsPerPart for each part of the last snapshot. A large state is thus rewritten
// less often. Close leaves at most closeSegments behind a snapshot of one part.
const (
	checkpointSegments = 256
	segmentsPerPart    = 16
	closeSegments      = 6
)

// Close waits closeWait for a checkpoint. It then takes up to detachWait to copy the
// unread rest of the snapshot, so that the upload can continue without the caller.
const (
	closeWait      = 250 * time.Millisecond
	detachWait     = 750 * time.Millisecond
	maxDetachBytes = 256 << 20
)

var errNotDetached = fmt.Errorf("the log was closed, and the rest of the snapshot exceeds %d MiB or took over %v to read", maxDetachBytes>>20, detachWait)

// checkpointIfDue starts an automatic checkpoint unless a checkpoint is running.
func (l *Log) checkpointIfDue() {
	l.mu.Lock()
	defer l.mu.Unlock()
	segments := l.end.segment - max(l.head.first, l.failedAt)
	due := segments >= checkpointSegments+segmentsPerPart*l.head.snapshot.parts || len(l.head.runs) >= maxRuns && l.failedAt == 0
	if !due || l.options.Snapshot == nil || l.failure != nil {
		return
	}
	select {
	case l.checkpointSlot <- struct{}{}:
		l.startCheckpointLocked(false)
	default:
	}
}

// checkpointAtClose shortens the next owner's replay.
func (l *Log) checkpointAtClose() {
	if l.options.Snapshot == nil {
		return
	}
	wait := closeWait
	if l.Tenures() >= maxRuns {
		wait = longTimeout // an exit or a takeover may have cut off every earlier attempt
	}
	ctx, cancel := context.WithTimeout(context.Background(), wait)
	defer cancel()
	if l.takeCheckpointSlot(ctx) == nil && (!l.startClosingCheckpoint() || l.takeCheckpointSlot(ctx) == nil) {
		<-l.checkpointSlot
		return
	}
	l.mu.Lock()
	source := l.source
	l.mu.Unlock()
	if source != nil {
		source.detach()
	}
}

func (l *Log) startClosingCheckpoint() bool {
	held := l.lease.AssertHeld() == nil
	l.mu.Lock()
	defer l.mu.Unlock()
	due := l.end.segment-l.head.first > closeSegments+segmentsPerPart*(max(l.head.snapshot.parts, 1)-1)
	if !due || !held || l.failure != nil {
		return false
	}
	l.startCheckpointLocked(true)
	return true
}

// startCheckpointLocked takes over the checkpoint slot. The checkpoint needs no lease:
// its swap either precedes a successor's seal or fails.
func (l *Log) startCheckpointLocked(closing bool) {
	source := &snapshotSource{busy: make(chan struct{}, 1)}
	source.lock() // until it has a reader
	l.source = source
	go func() {
		defer func() { <-l.checkpointSlot }()
		err := l.checkpointFrom(source)
		if err != nil {
			err = fmt.Errorf("automatic checkpoint: %w", err)
		}
		l.stats.countCheckpoint(l.key, err)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.source = nil
		if err != nil && !closing {
			l.failedAt, l.checkpointErr = l.end.segment, err
		}
	}()
}

func (l *Log) checkpointFrom(source *snapshotSource) (err error) {
	defer catchPanic(&err)
	defer source.close()
	seq, err := l.captureState(source)
	if err != nil {
		return err
	}
	return l.checkpoint(context.Background(), seq, source)
}

func (l *Log) captureState(source *snapshotSource) (uint64, error) {
	defer source.unlock()
	l.stateMu.Lock()
	defer l.stateMu.Unlock()
	if err := l.failed(); err != nil {
		return 0, err // Apply may have failed halfway
	}
	state, err := l.options.Snapshot()
	if err != nil {
		return 0, err
	}
	if state == nil {
		return 0, errNilSnapshot
	}
	source.state = state
	return l.applied, nil
}

// A snapshotSource is the reader from Options.Snapshot. The caller may free the state
// after Log.Close, so bytes that are read later must not reach a published snapshot.
type snapshotSource struct {
	busy      chan struct{} // guards state; a mutex would stop the clock of testing/synctest
	state     io.Reader
	abandoned atomic.Bool
}

func (s *snapshotSource) lock()   { s.busy <- struct{}{} }
func (s *snapshotSource) unlock() { <-s.busy }

func (s *snapshotSource) Read(p []byte) (n int, err error) {
	s.lock()
	defer s.unlock()
	if !s.abandoned.Load() {
		n, err = s.state.Read(p)
	}
	if s.abandoned.Load() {
		return 0, errNotDetached
	}
	return n, err
}

func (s *snapshotSource) close() {
	s.lock()
	defer s.unlock()
	s.replace(nil)
}

func (s *snapshotSource) replace(state io.Reader) {
	old := s.state
	s.state = state
	if closer, ok := old.(io.Closer); ok {
		_ = closer.Close() // it was only read
	}
}

// detach replaces the caller's reader with a copy of the rest, or fails the checkpoint.
func (s *snapshotSource) detach() {
	copied := make(chan struct{})
	go func() {
		defer close(copied)
		s.lock()
		defer s.unlock()
		if s.state != nil && s.copyRest() != nil {
			s.abandoned.Store(true)
		}
	}()
	select {
	case <-copied:
	case <-time.After(detachWait):
		s.abandoned.Store(true)
	}
}

func (s *snapshotSource) copyRest() (err error) {
	defer catchPanic(&err)
	const chunkBytes = 256 << 10
	var chunks []io.Reader
	for len(chunks) < maxDetachBytes/chunkBytes && !s.abandoned.Load() {
		chunk := new(bytes.Buffer)
		_, err := io.CopyN(chunk, s.state, chunkBytes)
		chunks = append(chunks, bytes.NewReader(bytes.Clone(chunk.Bytes()))) // without spare capacity
		if err == io.EOF {
			s.replace(io.MultiReader(chunks...))
			return nil
		}
		if err != nil {
			return err
		}
	}
	return errNotDetached
}
