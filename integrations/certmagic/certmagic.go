// Package certmagic gives certmagic's storage a lock that several processes can
// trust, also where the storage itself can't lock: object stores, databases, plain
// folders.
package certmagic

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/caddyserver/certmagic"

	"example.com/tenure"
	"example.com/tenure/lock"
)

// A Storage is another storage with locks of its own.
type Storage struct {
	certmagic.Storage
	locks  *lock.Locks
	outage atomic.Pointer[outage]

	mu     sync.Mutex
	locked map[string]locked // by name
}

// An outage is the latest failure of TryLock to reach the cluster.
type outage struct {
	at  time.Time
	err error
}

// A locked name is unlocked by its last unlock. There are several if a lock was lost
// and the name was locked again before the first one's unlock came: that doesn't say
// whose it is, and must not end the lock of the other.
type locked struct {
	held    context.Context // of the latest lock
	unlock  func()
	unlocks int // still to come
}

var (
	_ certmagic.Storage          = (*Storage)(nil)
	_ certmagic.TryLocker        = (*Storage)(nil)
	_ certmagic.LockLeaseRenewer = (*Storage)(nil)
)

// New returns storage with locks in place of its own. All processes that share the
// storage have to lock in the same cluster.
func New(storage certmagic.Storage, locks *lock.Locks) *Storage {
	return &Storage{Storage: storage, locks: locks, locked: make(map[string]locked)}
}

// String returns the inner storage's String, or only its type. certmagic logs its
// storage, and would otherwise print the inner storage's fields, including passwords.
func (s *Storage) String() string {
	if inner, ok := s.Storage.(fmt.Stringer); ok {
		return inner.String()
	}
	return fmt.Sprintf("%T", s.Storage)
}

// prefix keeps the names apart from other keys of the cluster.
const prefix = "certmagic/"

// Lock blocks until the name is locked or ctx ends. The lock is renewed until it is
// unlocked.
func (s *Storage) Lock(ctx context.Context, name string) error {
	held, unlock, err := s.locks.Lock(ctx, prefix+name)
	if err != nil {
		return err
	}
	s.keep(held, name, unlock)
	return nil
}

// certmagic calls TryLock for one certificate after another, without a deadline, at startup and
// in its only maintenance goroutine. The wait must therefore not grow with the number of certificates.
const (
	tryTime    = 2 * time.Second
	outageTime = 10 * time.Second
)

// TryLock reports whether it could lock the name without waiting for others. It returns an error
// if the cluster does not respond within 2 s. Calls in the next 10 s then fail immediately.
func (s *Storage) TryLock(ctx context.Context, name string) (bool, error) {
	if last := s.outage.Load(); last != nil && time.Since(last.at) < outageTime {
		return false, fmt.Errorf("certmagic: did not try to lock %s after a recent failure: %w", name, last.err)
	}
	held, unlock, err := s.locks.TryLock(ctx, prefix+name, lock.WaitAtMost(tryTime))
	if errors.Is(err, tenure.ErrHeld) {
		return false, nil
	}
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		s.outage.Store(&outage{time.Now(), err})
	}
	if err != nil {
		return false, err
	}
	s.keep(held, name, unlock)
	return true, nil
}

// RenewLockLease locks the name again if its lock was lost, and then blocks like [Storage.Lock].
// certmagic calls it before each attempt of an order. Call Unlock even after an error.
//
// It ignores a name that is not locked here, because a type that embeds s may have its own Lock.
func (s *Storage) RenewLockLease(ctx context.Context, name string, _ time.Duration) error {
	s.mu.Lock()
	l, ok := s.locked[name]
	s.mu.Unlock()
	if !ok {
		return nil
	}
	_, err := lock.Held(l.held)
	if err == nil && l.unlocks == 1 {
		return nil
	}
	// If several callers have locked the name, it is unknown which of them have lost it.
	// This caller therefore queues again, and the last remaining caller keeps the lock.
	err = s.Unlock(ctx, name)
	if err != nil {
		return err
	}
	err = s.Lock(ctx, name)
	if err != nil {
		s.expectUnlock(name, l)
	}
	return err
}

// expectUnlock counts a caller that has no lock any more, but will still call Unlock.
func (s *Storage) expectUnlock(name string, lost locked) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l, ok := s.locked[name]
	if !ok {
		l = locked{held: lost.held, unlock: lost.unlock}
	}
	l.unlocks++
	s.locked[name] = l
}

func (s *Storage) keep(held context.Context, name string, unlock func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.locked[name] = locked{held, unlock, s.locked[name].unlocks + 1}
}

// Unlock releases the name.
func (s *Storage) Unlock(_ context.Context, name string) error {
	s.mu.Lock()
	l := s.locked[name]
	l.unlocks--
	if l.unlocks > 0 {
		s.locked[name] = l
	} else {
		delete(s.locked, name)
	}
	s.mu.Unlock()
	switch {
	case l.unlock == nil:
		return errors.New("certmagic: " + name + " is not locked")
	case l.unlocks == 0:
		l.unlock()
	}
	return nil
}
