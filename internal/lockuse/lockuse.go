// Package lockuse lets a replica wait at its shutdown for the locks that its program still uses.
// A lease does not show that, because a key can stay locked after its work has ended.
package lockuse

import (
	"context"
	"sync"

	"example.com/tenure/holder"
)

// trackers maps a holder to its *Tracker, which package lock cannot take as a public argument.
var trackers sync.Map

// A Tracker counts the locks of one holder that have not been unlocked. A nil Tracker counts nothing.
type Tracker struct {
	stopping context.Context
	stop     context.CancelFunc

	mu    sync.Mutex // orders each Begin before or after the start of Stop
	inUse sync.WaitGroup
}

// Track counts the holder's locks until Forget.
func Track(h *holder.Holder) {
	t := new(Tracker)
	t.stopping, t.stop = context.WithCancel(context.Background())
	trackers.Store(h, t)
}

// Forget drops the holder's tracker, if it has one.
func Forget(h *holder.Holder) { trackers.Delete(h) }

// Of returns the holder's tracker, or nil.
func Of(h *holder.Holder) *Tracker {
	found, _ := trackers.Load(h)
	t, _ := found.(*Tracker)
	return t
}

type leadershipKey struct{}

// WithLeadership marks the context with which a key is locked for as long as the process runs.
// Stop cancels such a lock, because its work would not end otherwise.
func WithLeadership(ctx context.Context) context.Context {
	return context.WithValue(ctx, leadershipKey{}, true)
}

// Stopping reports whether Stop has been called.
func (t *Tracker) Stopping() bool { return t != nil && t.stopping.Err() != nil }

// Begin counts a lock that was acquired with ctx, until end is called once. cancel cancels the
// lock's context. After Stop, ok is false, and the caller must give the lock up.
func (t *Tracker) Begin(ctx context.Context, cancel context.CancelCauseFunc) (end func(), ok bool) {
	if t == nil {
		return func() {}, true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.Stopping() {
		return nil, false
	}
	t.inUse.Add(1)
	if ctx.Value(leadershipKey{}) == nil {
		return t.inUse.Done, true
	}
	forget := context.AfterFunc(t.stopping, func() { cancel(holder.ErrClosed) })
	return func() {
		forget()
		t.inUse.Done()
	}, true
}

// Stop refuses new locks, and waits until none is in use. It returns false if ctx is cancelled first.
// The caller then closes the holder.
func (t *Tracker) Stop(ctx context.Context) bool {
	t.mu.Lock()
	t.stop()
	t.mu.Unlock()
	unused := make(chan struct{})
	go func() {
		t.inUse.Wait()
		close(unused)
	}()
	select {
	case <-unused:
		return true
	case <-ctx.Done():
		return false
	}
}
