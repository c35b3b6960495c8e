// Package contract has the errors, limits and helpers that package durable shares with
// its built-in backends. Package durable exports and documents the errors.
package contract

import (
	"context"
	"errors"
	"io"
	"strings"
	"syscall"
	"time"
)

const (
	MaxObjectBytes = 4<<20 + 1024
	// SmallBytes is the size up to which latency, and not bandwidth, decides how long a
	// call takes.
	SmallBytes = 64 << 10
)

var (
	ErrAbsent     = errors.New("no such object")
	ErrConflict   = errors.New("the head was changed concurrently")
	ErrDamaged    = errors.New("the stored data is damaged")
	ErrWrongStore = errors.New("wrong store")
)

// IsID reports whether name consists of 64 lowercase hexadecimal digits.
func IsID(name string) bool { return len(name) == 64 && strings.Trim(name, "0123456789abcdef") == "" }

// IsFull reports whether err stems from a full disk or an exhausted quota.
func IsFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// Sleep waits for d, or until ctx is cancelled.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Unchanged marks a snapshot that has exactly the state of the records that it replaces. The
// state then keeps its bookmark and its time, even in a tenure that has appended nothing.
type Unchanged struct{ io.Reader }

type retryKey struct{}

// AsRetry marks a call whose previous attempt has failed. A backend does not merge it
// with other calls, because it may be what failed them.
func AsRetry(ctx context.Context) context.Context { return context.WithValue(ctx, retryKey{}, true) }

// IsRetry reports whether ctx stems from [AsRetry].
func IsRetry(ctx context.Context) bool { return ctx.Value(retryKey{}) != nil }
