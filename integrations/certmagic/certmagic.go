// Package certmagic gives certmagic's storage a lock that several processes can
// trust, also where the storage itself can't lock: object stores, databases, plain
// folders.
package certmagic

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/caddyserver/certmagic"

	"example.com/tenure"
	"example.com/tenure/lock"
)

// A Storage is another storage with locks of its own.
type Storage struct {
	certmagic.Storage
	locks *lock.Locks

	mu     sync.Mutex
	locked map[string]locked // by name
}

// A locked name is unlocked by its last unlock. There are several if a lock was lost
// and the name was locked again before the first one's unlock came: that doesn't say
// whose it is, and must not end the lock of the other.
type locked struct {
	unlock  func()
	unlocks int // still to come
}

var (
	_ certmagic.Storage   = (*Storage)(nil)
	_ certmagic.TryLocker = (*Storage)(nil)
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
	_, unlock, err := s.locks.Lock(ctx, prefix+name)
	if err != nil {
		return err
	}
	s.keep(name, unlock)
	return nil
}

// TryLock reports whether it could lock the name without waiting for others.
func (s *Storage) TryLock(ctx context.Context, name string) (bool, error) {
	_, unlock, err := s.locks.TryLock(ctx, prefix+name)
	if errors.Is(err, tenure.ErrHeld) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	s.keep(name, unlock)
	return true, nil
}

func (s *Storage) keep(name string, unlock func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.locked[name] = locked{unlock, s.locked[name].unlocks + 1}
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
