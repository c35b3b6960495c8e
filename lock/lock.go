// Package lock has locks and elections between processes, as people know them, on
// top of a [holder.Holder].
//
//	h, err := holder.New(holder.Config{Store: n, Replica: "worker-3"}) // n: a node, or a client of one
//	locks := lock.New(h)
//
//	ctx, unlock, err := locks.Lock(ctx, "reports/2026-12") // waits for its turn
//	defer unlock()
//	...                                                    // ctx ends if the lock is lost
//
// A lock is a lease. It is renewed while the process lives, and free a TTL after
// the process has died. Who holds it stops by itself before anybody else can have
// it: the context ends. A program that writes to a store which others write to
// asks [Held] before it acknowledges, and gives the store the fencing token.
//
// What is locked leaves no record behind, so a lock for each order is fine. On a
// finalized cluster, a key that has a record keeps it, and its data stays live. One
// holder has any number of locks.
package lock

import (
	"context"
	"errors"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
)

// ErrUnlocked is why a lock's context has ended once it was unlocked.
var ErrUnlocked = errors.New("unlocked")

// Locks are the locks of one process. All methods can be called concurrently.
type Locks struct{ holder *holder.Holder }

// New returns locks that h holds. Whoever made h closes it, which unlocks them.
func New(h *holder.Holder) *Locks { return &Locks{h} }

// An Option changes how a key is locked.
type Option func(*options)

type options struct{ atLeast time.Duration }

// AtLeast keeps the key from everybody, this process included, until d after it
// was locked, also if it is unlocked before. It is for jobs that several
// processes start by their clocks: one that is a little late must not find the
// lock free again. Closing the holder gives the key up at once.
func AtLeast(d time.Duration) Option { return func(o *options) { o.atLeast = d } }

// Lock locks the key. It waits in the queue until ctx ends, behind others in this
// process as behind other processes; the error is that of
// [holder.Holder.AcquireWait].
//
// The context that it returns is ctx, but ends with the lock as well: when it is
// lost, since the store could not be reached for a TTL, or unlocked.
// [context.Cause] says why. A lock that was lost does not come back.
//
// unlock gives the key to the next in the queue, and blocks until the store has
// answered, a TTL at most. It can be called again, and has to be called even if
// the context has ended.
func (l *Locks) Lock(ctx context.Context, key string, options ...Option) (locked context.Context, unlock func(), err error) {
	return lock(ctx, l.holder.AcquireWait, key, options)
}

// TryLock is Lock, but doesn't wait: if somebody has the key, or queues for
// it, the error is a [*tenure.HeldError].
func (l *Locks) TryLock(ctx context.Context, key string, options ...Option) (locked context.Context, unlock func(), err error) {
	return lock(ctx, l.holder.Acquire, key, options)
}

type acquire func(ctx context.Context, key string, options ...holder.Option) (*holder.Lease, error)

func lock(ctx context.Context, acquire acquire, key string, with []Option) (context.Context, func(), error) {
	var o options
	for _, option := range with {
		option(&o)
	}
	lease, err := acquire(ctx, key, holder.OneOff, holder.Presence)
	if err != nil {
		return nil, nil, err
	}
	since := time.Now()
	held := lease.Context()
	locked, cancel := lease.WithContext(ctx)
	locked = context.WithValue(locked, lockKey{}, &holding{lease, cancel})
	stop := context.AfterFunc(held, func() {
		cancel(context.Cause(held))
		release(lease) // nobody works under it any more, so it must not be resumed
	})
	return locked, sync.OnceFunc(func() {
		cancel(ErrUnlocked)
		left := o.atLeast - time.Since(since)
		if !stop() {
			return // it was lost
		}
		if left > 0 {
			time.AfterFunc(left, func() { release(lease) })
			return
		}
		release(lease)
	}), nil
}

// release tells the store, for as long as that is of use. What it can't tell is
// over with the TTL.
func release(lease *holder.Lease) { _ = lease.Release(context.Background()) }

type lockKey struct{}

// A holding is what a lock's context has of the lock.
type holding struct {
	lease *holder.Lease
	end   context.CancelCauseFunc // ends that context
}

// Held asks, without I/O, whether the lock that ctx comes from is held at this
// instant, and returns its fencing token: a number that is higher each time the
// key is locked. Ask after the work is done and before it is acknowledged. The
// error is a [*tenure.FencedError], and the lock's context has ended then, or a
// [*tenure.InvalidError] if ctx comes from no lock. Of several locks the one that was
// locked last counts.
func Held(ctx context.Context) (token uint64, err error) {
	l, ok := ctx.Value(lockKey{}).(*holding)
	if !ok {
		return 0, &tenure.InvalidError{Field: "context", Value: "without a lock", Bound: "a context from Lock, TryLock or Campaign"}
	}
	if err = l.lease.AssertHeld(); err != nil {
		l.end(err) // which its timer does too late after the host was suspended
	}
	return l.lease.Epoch(), err
}

const quotaRetry = time.Second

// Campaign calls lead whenever this process is elected: when it has locked the
// key. The context that lead is given ends with the leadership, and lead has to
// return then; after a lost leadership Campaign waits in the queue again. When lead
// returns by itself, the leadership is given up, and Campaign returns what lead
// did. It also returns, with an error, when ctx has ended, or the holder or its
// store was closed. At the key quota it keeps trying.
func (l *Locks) Campaign(ctx context.Context, key string, lead func(ctx context.Context) error) error {
	for {
		leading, resign, err := l.Lock(ctx, key)
		if errors.Is(err, tenure.ErrLost) {
			continue // the grant came too late to be of use
		}
		if errors.Is(err, tenure.ErrQuota) { // the key's record went with the last leadership
			select {
			case <-time.After(quotaRetry):
				continue
			case <-ctx.Done():
				return errors.Join(err, ctx.Err())
			}
		}
		if err != nil {
			return err
		}
		lost, err := serve(leading, resign, lead)
		if !lost || ctx.Err() != nil {
			return err
		}
	}
}

// serve calls lead and resigns, also if lead panics. lost says that the leadership
// was over before.
func serve(leading context.Context, resign func(), lead func(ctx context.Context) error) (lost bool, err error) {
	defer resign()
	err = lead(leading)
	_, fenced := Held(leading)
	return fenced != nil || leading.Err() != nil, err
}
