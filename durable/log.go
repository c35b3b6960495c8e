package durable

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"example.com/tenure"
	"example.com/tenure/holder"
)

var errClosed = fmt.Errorf("the log is closed: %w", ErrBroken)

// A Log is one key's log, open for one tenure. Its methods can be called
// concurrently. An idle Log has no goroutine, file or connection.
type Log struct {
	key     string
	store   keyStore
	lease   *holder.Lease
	options Options

	stateMu sync.RWMutex // guards the caller's state and applied; taken before mu
	applied uint64       // the last record passed to Apply

	checkpointSlot chan struct{} // held during a checkpoint; guards version and snapshots
	version        string        // of head
	snapshots      uint64        // how many uploads this tenure has started

	mu         sync.Mutex
	head       head
	end        position // of the committed records
	queue      []*batch // not yet being written
	flushing   bool     // a goroutine is draining the queue
	closed     bool
	failure    error // matches ErrBroken
	background sync.WaitGroup
}

// Check returns nil if no later tenure has opened or erased the key and the lease's
// gate is open. It reads the head once. Call it before responding from memory, for
// example to a repeated request. If the backend is unreachable, the error matches
// [tenure.ErrUnavailable] and the Log remains usable.
func (l *Log) Check(ctx context.Context) error {
	return opError("check", l.key, l.check(ctx))
}

func (l *Log) check(ctx context.Context) error {
	if err := l.usable(); err != nil {
		return err
	}
	switch err := l.checkSeal(ctx); {
	case errors.Is(err, ErrSealed), errors.Is(err, ErrDamaged), errors.Is(err, ErrUnknownFormat):
		return l.fail(err)
	case err != nil:
		return fmt.Errorf("%w: %w", tenure.ErrUnavailable, err)
	}
	return l.lease.AssertHeld()
}

func (l *Log) checkSeal(ctx context.Context) error {
	h, _, err := l.store.readHead(ctx)
	switch epoch := l.lease.Epoch(); {
	case err != nil:
		return err
	case h.seal < epoch:
		return damagedError(l.store.id+"/head", "missing or rolled back")
	case !h.writableBy(epoch):
		return sealedError(epoch, h.seal)
	}
	return nil
}

// Read is a linearizable read: it calls [Log.Check] and then read, and returns the
// first error. While read runs, the state holds exactly the records up to seq and
// appends wait, so read should copy what it needs and return. Reads can run
// concurrently. read must not call the Log's methods.
func (l *Log) Read(ctx context.Context, read func(seq uint64) error) error {
	if err := l.check(ctx); err != nil {
		return opError("read", l.key, err)
	}
	l.stateMu.RLock()
	defer l.stateMu.RUnlock()
	if err := l.usable(); err != nil { // Apply may have failed halfway since the check
		return opError("read", l.key, err)
	}
	return read(l.applied)
}

// Backlog returns the number of records since the last checkpoint, which the next
// owner has to replay.
func (l *Log) Backlog() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.end.seq - l.head.snapshot.seq
}

// Close rejects further calls and waits for pending appends and a running automatic
// checkpoint. It returns the failure that broke the Log, if any. It does not release
// the lease. Acknowledged records are durable without it.
func (l *Log) Close() error {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.background.Wait()
	return opError("close", l.key, l.failed())
}

func (l *Log) usable() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.usableLocked()
}

func (l *Log) usableLocked() error {
	if l.failure == nil && l.closed {
		return errClosed
	}
	return l.failure
}

func (l *Log) failed() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.failure
}

// fail breaks the Log and returns its first failure.
func (l *Log) fail(cause error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failure = cmp.Or(l.failure, fmt.Errorf("%w: %w", ErrBroken, cause))
	return l.failure
}
