package lock_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/lock"
)

func mustLock(ctx context.Context, t *testing.T, locks *lock.Locks, key string, options ...lock.Option) (context.Context, func()) {
	t.Helper()
	ctx, unlock, err := locks.Lock(ctx, key, options...)
	if err != nil {
		t.Fatal(err)
	}
	return ctx, unlock
}

// revoke releases a key as an operator would, and waits until its holder has noticed.
func revoke(t *testing.T, store *holdertest.Store, key string) {
	t.Helper()
	record := store.Get(key).Record
	request := tenure.ReleaseRequest{Owner: record.Owner, Endings: []tenure.Ending{{Key: key, Epoch: record.Epoch}}}
	if err := store.Release(t.Context(), request)[0].Err; err != nil {
		t.Fatal(err)
	}
	time.Sleep(ttl)
}

func TestHeldChecksOuterLocks(t *testing.T) {
	for _, lost := range []string{"leader", "outer", "inner"} {
		inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
			campaign, stop := context.WithCancel(t.Context())
			defer stop()
			err := process().Campaign(campaign, "leader", func(ctx context.Context) error {
				defer stop()
				ctx, _ = mustLock(ctx, t, process(), "outer")
				ctx, unlock := mustLock(ctx, t, process(), "unlocked")
				ctx, _ = mustLock(context.WithoutCancel(ctx), t, process(), "inner")
				unlock()
				token, err := lock.Held(ctx)
				if err != nil || token != store.Get("inner").Record.Epoch {
					t.Errorf("before the loss: token %d, %v", token, err)
				}
				revoke(t, store, lost)
				_, err = lock.Held(ctx)
				return err
			})
			var fenced *tenure.FencedError
			if !errors.As(err, &fenced) || fenced.Key != lost {
				t.Errorf("after the loss of %s: %v", lost, err)
			}
		})
	}
}

func TestHandOverHand(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *holdertest.Store, process func() *lock.Locks) {
		locks := process()
		ctx, unlock := mustLock(t.Context(), t, locks, "a")
		for _, key := range []string{"b", "c", "a"} {
			unlockPrevious := unlock
			ctx, unlock = mustLock(context.WithoutCancel(ctx), t, locks, key)
			unlockPrevious()
			if _, err := lock.Held(ctx); err != nil || ctx.Err() != nil {
				t.Errorf("%s: Held returned %v, and the context's error is %v", key, err, ctx.Err())
			}
		}
		unlock()
		if _, err := lock.Held(ctx); !errors.Is(err, tenure.ErrFenced) {
			t.Errorf("after the last unlock: %v", err)
		}
	})
}

func TestDetachedCampaignReturnsTheLossOfAnOuterLock(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		ctx, _ := mustLock(t.Context(), t, process(), "outer")
		revoke(t, store, "outer")
		terms := 0
		err := process().Campaign(context.WithoutCancel(ctx), "leader", func(ctx context.Context) error {
			terms++
			if terms > 1 {
				t.Fatal("Campaign began another term")
			}
			_, err := lock.Held(ctx)
			return err
		})
		if !errors.Is(err, tenure.ErrFenced) {
			t.Errorf("got %v", err)
		}
	})
}

func TestErrorLeavesUsableValues(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *holdertest.Store, process func() *lock.Locks) {
		locks := process()
		outer, _ := mustLock(t.Context(), t, locks, "held")
		for _, key := range []string{"held", ""} {
			ctx, unlock, err := locks.TryLock(outer, key)
			if err == nil || ctx != outer {
				t.Fatalf("%q: got %v and %v", key, ctx, err)
			}
			unlock()
			if _, err := lock.Held(ctx); err != nil {
				t.Error(err)
			}
		}
	})
}

// A wrapper is a framework's context, and a detached is one from before context.WithoutCancel.
type (
	wrapper  struct{ context.Context }
	detached struct{ context.Context }
)

func (detached) Done() <-chan struct{} { return nil }
func (detached) Err() error            { return nil }

func TestLocksAreNotReentrant(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		h := newHolder(t, store, nil)
		ctx, _ := mustLock(t.Context(), t, lock.New(h), "k")
		inner, _ := mustLock(ctx, t, process(), "inner")
		limited, cancel := context.WithTimeout(wrapper{inner}, time.Hour)
		defer cancel()
		lease, _ := h.Lookup("k")
		start := time.Now()
		err := lease.Do(limited, func(work context.Context) error {
			for i, ctx := range []context.Context{ctx, inner, limited, work} {
				for _, locks := range []*lock.Locks{lock.New(h), process()} {
					_, _, err := locks.Lock(ctx, "k", lock.WaitAtMost(time.Minute))
					if !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), "not reentrant") {
						t.Errorf("context %d: %v", i, err)
					}
				}
			}
			return process().Campaign(work, "k", nil)
		})
		if !errors.Is(err, tenure.ErrInvalid) || time.Since(start) != 0 {
			t.Errorf("Campaign returned %v after %v", err, time.Since(start))
		}
		otherCluster := holdertest.NewStore(nil)
		mustLock(ctx, t, lock.New(newHolder(t, otherCluster, nil)), "k")
	})
}

func TestDetachedContextQueues(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *holdertest.Store, process func() *lock.Locks) {
		locks := process()
		ctx, unlock := mustLock(t.Context(), t, locks, "k")
		cancellable, cancel := context.WithCancel(context.WithoutCancel(ctx))
		defer cancel()
		limited, stop := context.WithTimeout(detached{ctx}, time.Hour)
		defer stop()
		inner, _ := mustLock(cancellable, t, locks, "inner")
		var waiters sync.WaitGroup
		for i, ctx := range []context.Context{context.WithoutCancel(ctx), detached{ctx}, cancellable, limited, inner} {
			waiters.Go(func() {
				_, unlock, err := locks.Lock(ctx, "k")
				defer unlock()
				if err != nil {
					t.Errorf("context %d: %v", i, err)
				}
			})
		}
		time.Sleep(time.Second)
		unlock()
		waiters.Wait()
	})
}
