package durable

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable/internal/contract"
)

const (
	// retryWindow is how long a failing call is repeated. It covers a database restart.
	retryWindow = 10 * time.Second
	maxPause    = 250 * time.Millisecond

	// A first attempt has an early deadline, so that a hung connection is replaced. All
	// others have the long one, so that a slow backend still works.
	shortTimeout  = 3 * time.Second // of a small call
	mediumTimeout = 6 * time.Second // of a large call, unless the backend is slow
	longTimeout   = 30 * time.Second

	// recordTimeout is for the first read of the head that records the lease cluster. Its reader
	// retries in parallel, and cannot afford to lose a connection that is only slow.
	recordTimeout = 15 * time.Second

	// A backend is slow for slowPeriod after an attempt has taken mediumTimeout. Cutting off
	// every large transfer would waste its bandwidth.
	slowPeriod = time.Minute
)

// A retryingBackend gives every call a deadline, repeats the idempotent ones after a
// transient error, and measures them. Swap is not idempotent; keyStore.swapHead repeats it.
type retryingBackend struct {
	inner     Backend
	shortcuts contract.Shortcuts
	stats     stats
	lastSlow  atomic.Pointer[time.Time]
}

func withRetries(inner Backend) *retryingBackend {
	return &retryingBackend{inner: inner, shortcuts: contract.ShortcutsOf(inner)}
}

// isResult reports whether a backend has responded, even if negatively.
func isResult(err error) bool {
	return err == nil || errors.Is(err, ErrAbsent) || errors.Is(err, ErrConflict)
}

// isFinal reports whether a repeated call would fail in the same way.
func isFinal(err error) bool {
	for _, final := range []error{
		context.Canceled, tenure.ErrInvalid, ErrDamaged, ErrUnknownFormat, ErrWrongStore, errors.ErrUnsupported,
		fs.ErrPermission, syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.ENOTDIR,
	} {
		if errors.Is(err, final) {
			return true
		}
	}
	return false
}

// backOff waits after the nth attempt, counted from 0, has failed with cause. It returns
// nil if another attempt should follow, and otherwise the error to report.
func backOff(ctx context.Context, n int, since time.Time, cause error) error {
	if isFinal(cause) || errors.Is(cause, ctx.Err()) || time.Since(since) >= retryWindow {
		return cause
	}
	pause := min(4*time.Millisecond<<min(n, 8), maxPause)
	if err := contract.Sleep(ctx, pause/2+rand.N(pause/2)); err != nil {
		return fmt.Errorf("%w (last attempt: %w)", err, cause)
	}
	return nil
}

// attempt makes one call with a deadline.
func (b *retryingBackend) attempt(ctx context.Context, op operation, timeout time.Duration, call func(context.Context) error) error {
	start := time.Now()
	cancelled, err := callWithin(ctx, timeout, call)
	if !isResult(err) && cancelled && ctx.Err() == nil {
		err = timeoutError(timeout, err)
	}
	if time.Since(start) >= mediumTimeout {
		now := time.Now()
		b.lastSlow.Store(&now)
	}
	b.stats.operations[op].observe(ctx, start, err)
	return err
}

// timeoutError does not wrap the backend's error, which may match context.Canceled.
func timeoutError(timeout time.Duration, cause error) error {
	return fmt.Errorf("no response within %v: %w (%v)", timeout, context.DeadlineExceeded, cause)
}

// retry counts the window from the start of an outage, so that the calls during a long
// one fail after one attempt instead of piling up.
func (b *retryingBackend) retry(ctx context.Context, op operation, timeout time.Duration, call func(context.Context) error) error {
	start := time.Now()
	if slow := b.lastSlow.Load(); timeout == longTimeout && (slow == nil || start.Sub(*slow) >= slowPeriod) {
		timeout = mediumTimeout
	}
	for n := 0; ; n, timeout = n+1, longTimeout {
		err := b.attempt(ctx, op, timeout, call)
		if isResult(err) {
			return err
		}
		since := b.stats.operations[op].failingSince(start)
		if n == 0 && op != opPut && timeout == longTimeout && !since.Before(start) {
			since = time.Now() // one hung read or deletion outlasts the window, but is no outage
		} else if timeout == mediumTimeout && time.Since(start) >= timeout {
			since = start // the backend may only be slow
		}
		if err := backOff(ctx, n, since, err); err != nil {
			return err
		}
		if n == 0 {
			ctx = contract.AsRetry(ctx)
		}
	}
}

func firstTimeout(small bool) time.Duration {
	if small {
		return shortTimeout
	}
	return longTimeout
}

func putTimeout(data []byte) time.Duration { return firstTimeout(len(data) <= contract.SmallBytes) }

func (b *retryingBackend) Head(ctx context.Context, id string) (data []byte, version string, err error) {
	timeout := shortTimeout
	if id == sweepID {
		timeout = recordTimeout
	}
	err = b.retry(ctx, opHead, timeout, func(ctx context.Context) (err error) {
		data, version, err = b.inner.Head(ctx, id)
		return err
	})
	return data, version, err
}

func (b *retryingBackend) Swap(ctx context.Context, id, old string, data []byte) (version string, err error) {
	err = b.attempt(ctx, opSwap, longTimeout, func(ctx context.Context) (err error) {
		version, err = b.inner.Swap(ctx, id, old, data)
		return err
	})
	return version, err
}

func (b *retryingBackend) Put(ctx context.Context, id, name string, data []byte) error {
	return b.retry(ctx, opPut, putTimeout(data), func(ctx context.Context) error {
		return b.inner.Put(ctx, id, name, data)
	})
}

func (b *retryingBackend) Get(ctx context.Context, id, name string) (data []byte, err error) {
	err = b.retry(ctx, opGet, firstTimeout(!strings.HasPrefix(name, "snap-")), func(ctx context.Context) (err error) {
		data, err = b.inner.Get(ctx, id, name)
		return err
	})
	return data, err
}

func (b *retryingBackend) Delete(ctx context.Context, id string, names []string) error {
	return b.retry(ctx, opDelete, longTimeout, func(ctx context.Context) error { return b.inner.Delete(ctx, id, names) })
}

// deleteAt deletes objects that the head with the version does not need. A backend with
// [contract.Guards] returns errSuperseded instead if it has another head.
func (b *retryingBackend) deleteAt(ctx context.Context, id string, names []string, version string) error {
	guards := b.shortcuts.Guards
	if guards == nil || version == "" {
		return b.Delete(ctx, id, names)
	}
	err := b.retry(ctx, opDelete, longTimeout, func(ctx context.Context) error { return guards.DeleteAt(ctx, id, names, version) })
	if errors.Is(err, ErrConflict) {
		return errSuperseded
	}
	return err
}

func (b *retryingBackend) List(ctx context.Context, id string) iter.Seq2[string, error] {
	return b.list(ctx, func(ctx context.Context) iter.Seq2[string, error] { return b.inner.List(ctx, id) })
}

func (b *retryingBackend) IDs(ctx context.Context) iter.Seq2[string, error] {
	return b.list(ctx, b.inner.IDs)
}

// list repeats a listing only until its first name, so that no name is yielded twice.
func (b *retryingBackend) list(ctx context.Context, names func(context.Context) iter.Seq2[string, error]) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		start, op := time.Now(), &b.stats.operations[opList]
		for n := 0; ; n++ {
			attemptStart, yielded := time.Now(), false
			err := listWithin(ctx, firstTimeout(n == 0), names, func(name string) bool {
				if !yielded {
					yielded = true
					op.observe(ctx, attemptStart, nil)
				}
				return yield(name, nil)
			})
			if !yielded {
				op.observe(ctx, attemptStart, err)
			} else if err != nil {
				op.fail(ctx, err)
			}
			if err == nil {
				return
			}
			if !yielded {
				err = backOff(ctx, n, op.failingSince(start), err)
			}
			if err != nil {
				yield("", err)
				return
			}
		}
	}
}

// listWithin limits the wait for each name, and not the time that the consumer takes.
func listWithin(ctx context.Context, timeout time.Duration, names func(context.Context) iter.Seq2[string, error], yield func(string) bool) error {
	limited, cancel := context.WithCancel(ctx)
	defer cancel()
	deadline := time.AfterFunc(timeout, cancel)
	defer deadline.Stop()
	for name, err := range names(limited) {
		deadline.Stop()
		if err != nil && limited.Err() != nil && ctx.Err() == nil {
			return timeoutError(timeout, err)
		}
		if err != nil || !yield(name) {
			return err
		}
		timeout = longTimeout
		deadline.Reset(timeout)
	}
	return nil
}
