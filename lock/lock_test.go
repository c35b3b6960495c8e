package lock_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/internal/leaktest"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/lock"
)

func TestMain(m *testing.M) {
	longtest.RelaxGC()
	leaktest.Main(m)
}

const ttl = 10 * time.Second

// inBubble runs a test in virtual time, with processes that share a store.
func inBubble(t *testing.T, test func(t *testing.T, store *holdertest.Store, process func() *lock.Locks)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		clock := tenure.MonotonicClock()
		store := holdertest.NewStore(clock)
		test(t, store, func() *lock.Locks {
			h, err := holder.New(holder.Config{Store: store, Replica: "r", TTL: ttl, Clock: clock})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() {
				store.SetReachable(true)
				if err := h.Close(context.Background()); err != nil {
					t.Error(err)
				}
			})
			return lock.New(h)
		})
	})
}

// Goal: one at a time, in one process as between processes, first come, first
// served, with rising tokens, and nothing is left behind.
func TestLockExcludes(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		processes := []*lock.Locks{process(), process()}
		var inside atomic.Int32
		var order []int
		var last uint64
		var all sync.WaitGroup
		for i := range 20 {
			all.Go(func() {
				ctx, unlock, err := processes[i%2].Lock(t.Context(), "k")
				if err != nil {
					t.Error(err)
					return
				}
				defer unlock()
				defer inside.Add(-1)
				if inside.Add(1) != 1 {
					t.Error("two have the lock")
				}
				order = append(order, i)
				time.Sleep(3 * ttl)
				token, err := lock.Held(ctx)
				if err != nil || token <= last {
					t.Errorf("token %d after %d: %v", token, last, err)
				}
				last = token
			})
			synctest.Wait()
		}
		all.Wait()
		for i := range order {
			if order[i] != i {
				t.Fatalf("order %v", order)
			}
		}
		if page, err := store.List(t.Context(), tenure.Listing{Limit: 1}); err != nil || len(page.Views) != 0 {
			t.Errorf("left behind: %+v, %v", page, err)
		}
	})
}

// Goal: who doesn't wait is told who has the lock, in the same process, too.
func TestTryLock(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *holdertest.Store, process func() *lock.Locks) {
		a := process()
		_, unlock, err := a.TryLock(t.Context(), "k")
		if err != nil {
			t.Fatal(err)
		}
		for _, l := range []*lock.Locks{a, process()} {
			if _, _, err := l.TryLock(t.Context(), "k"); !errors.Is(err, tenure.ErrHeld) {
				t.Errorf("got %v", err)
			}
		}
		unlock()
		unlock()
		_, unlock, err = a.TryLock(t.Context(), "k")
		if err != nil {
			t.Fatal(err)
		}
		unlock()
	})
}

// Goal: the context ends when the lock is lost, before somebody else has it, and
// a lock that was lost does not come back.
func TestLostLock(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		ctx, unlock, err := process().Lock(t.Context(), "k")
		if err != nil {
			t.Fatal(err)
		}
		defer unlock()
		store.SetReachable(false)
		<-ctx.Done()
		if _, err := lock.Held(ctx); !errors.Is(err, tenure.ErrFenced) || !errors.Is(context.Cause(ctx), tenure.ErrFenced) {
			t.Errorf("held: %v, cause %v", err, context.Cause(ctx))
		}
		store.SetReachable(true)
		if _, unlock, err := process().Lock(t.Context(), "k"); err != nil {
			t.Error(err)
		} else {
			unlock()
		}
		if ctx.Err() == nil {
			t.Error("it came back")
		}
	})
}

// Goal: a least time holds the key after the unlock, and no longer.
func TestAtLeast(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *holdertest.Store, process func() *lock.Locks) {
		a, b := process(), process()
		start := time.Now()
		ctx, unlock, err := a.TryLock(t.Context(), "job", lock.AtLeast(3*ttl))
		if err != nil {
			t.Fatal(err)
		}
		unlock()
		if !errors.Is(context.Cause(ctx), lock.ErrUnlocked) || time.Since(start) != 0 {
			t.Errorf("unlocked after %v: %v", time.Since(start), context.Cause(ctx))
		}
		time.Sleep(3*ttl - 1)
		if _, _, err := b.TryLock(t.Context(), "job"); !errors.Is(err, tenure.ErrHeld) {
			t.Errorf("too early: %v", err)
		}
		if _, unlock, err = b.Lock(t.Context(), "job"); err != nil || time.Since(start) != 3*ttl {
			t.Errorf("free after %v: %v", time.Since(start), err)
		}
		unlock()
	})
}

// Goal: one leads at a time, and leads again after it lost the leadership; what
// lead returns by itself ends the campaign.
func TestCampaign(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		done := errors.New("done")
		var terms, leading atomic.Int32
		lead := func(ctx context.Context) error {
			defer leading.Add(-1)
			if leading.Add(1) != 1 {
				t.Error("two lead")
			}
			if terms.Add(1) >= 3 {
				return done
			}
			<-ctx.Done()
			return ctx.Err()
		}
		results := make(chan error)
		for _, l := range []*lock.Locks{process(), process()} {
			go func() { results <- l.Campaign(t.Context(), "leader", lead) }()
		}
		for range 2 {
			time.Sleep(5 * ttl)
			store.SetReachable(false)
			time.Sleep(2 * ttl)
			store.SetReachable(true)
		}
		for range 2 {
			if err := <-results; err != done {
				t.Errorf("got %v", err)
			}
		}
		if n := terms.Load(); n != 4 {
			t.Errorf("%d terms", n)
		}
	})
}

// Goal: a campaign ends with its context, in the queue as in the lead.
func TestCampaignEnds(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *holdertest.Store, process func() *lock.Locks) {
		ctx, cancel := context.WithCancel(t.Context())
		results := make(chan error)
		for _, l := range []*lock.Locks{process(), process()} {
			go func() {
				results <- l.Campaign(ctx, "leader", func(ctx context.Context) error {
					<-ctx.Done()
					return ctx.Err()
				})
			}()
		}
		time.Sleep(time.Minute)
		cancel()
		for range 2 {
			if err := <-results; !errors.Is(err, context.Canceled) {
				t.Errorf("got %v", err)
			}
		}
	})
}

// A wakingClock goes on while the host is suspended, and its timers don't.
type wakingClock struct {
	tenure.Clock
	suspended atomic.Int64
}

func (c *wakingClock) Now() time.Duration { return c.Clock.Now() + time.Duration(c.suspended.Load()) }

// Goal: a leader that hears of its loss from Held, before the context has ended,
// is a candidate again.
func TestCampaignAfterSuspension(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clock := &wakingClock{Clock: tenure.MonotonicClock()}
		h, err := holder.New(holder.Config{Store: holdertest.NewStore(clock.Clock), Replica: "r", TTL: ttl, Clock: clock})
		if err != nil {
			t.Fatal(err)
		}
		defer h.Close(context.Background())
		terms := 0
		err = lock.New(h).Campaign(t.Context(), "leader", func(ctx context.Context) error {
			if terms++; terms == 2 {
				return nil
			}
			clock.suspended.Add(int64(time.Minute))
			_, err := lock.Held(ctx)
			if err == nil || ctx.Err() == nil {
				t.Errorf("held: %v, context: %v", err, ctx.Err())
			}
			return err
		})
		if err != nil || terms != 2 {
			t.Errorf("%d terms: %v", terms, err)
		}
	})
}

// Goal: a leader that panics leads no more, also if the process goes on.
func TestCampaignPanics(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *holdertest.Store, process func() *lock.Locks) {
		func() {
			defer func() { _ = recover() }()
			_ = process().Campaign(t.Context(), "leader", func(context.Context) error { panic("a bug") })
		}()
		_, unlock, err := process().TryLock(t.Context(), "leader")
		if err != nil {
			t.Fatal(err)
		}
		unlock()
	})
}

func Example() {
	h, err := holder.New(holder.Config{Store: holdertest.NewStore(nil), Replica: "worker-3"})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer h.Close(context.Background())
	locks := lock.New(h)

	ctx, unlock, err := locks.Lock(context.Background(), "reports/2026-12")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer unlock()
	token, err := lock.Held(ctx)
	fmt.Println(token, err)
	// Output: 1 <nil>
}

type releaseHook struct {
	tenure.Store
	before func()
}

func (s *releaseHook) Release(ctx context.Context, req tenure.ReleaseRequest) []tenure.Result {
	s.before()
	return s.Store.Release(ctx, req)
}

// The store may grant the lock to another process as soon as it gets the release.
func TestContextIsCancelledBeforeRelease(t *testing.T) {
	store := &releaseHook{Store: holdertest.NewStore(nil)}
	for i := 0; i < 200 && !t.Failed(); i++ {
		h, err := holder.New(holder.Config{Store: store, Replica: "r"})
		if err != nil {
			t.Fatal(err)
		}
		locked, unlock, err := lock.New(h).Lock(t.Context(), "job")
		if err != nil {
			t.Fatal(err)
		}
		store.before = func() {
			if cause := context.Cause(locked); !errors.Is(cause, tenure.ErrFenced) {
				t.Errorf("the context's cause at the release is %v", cause)
			}
		}
		if err := h.Close(t.Context()); err != nil {
			t.Error(err)
		}
		unlock()
	}
}

func TestLeaseIsThatOfTheInnermostLock(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *holdertest.Store, process func() *lock.Locks) {
		if lease := lock.Lease(t.Context()); lease != nil {
			t.Errorf("a context without a lock has the lease of %s", lease.Key())
		}
		locks := process()
		outer, unlockOuter, outerErr := locks.Lock(t.Context(), "outer")
		defer unlockOuter()
		inner, unlockInner, innerErr := locks.Lock(outer, "inner")
		defer unlockInner()
		if err := errors.Join(outerErr, innerErr); err != nil {
			t.Fatal(err)
		}
		if err := lock.Lease(inner).Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		if !errors.Is(context.Cause(inner), tenure.ErrFenced) || outer.Err() != nil {
			t.Errorf("after the release, the inner lock has %v, and the outer lock %v", context.Cause(inner), outer.Err())
		}
	})
}
