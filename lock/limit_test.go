package lock_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/internal/lockuse"
	"example.com/tenure/internal/permit"
	"example.com/tenure/lock"
)

// fill takes every slot of "export", and returns the unlocks by the slot's key.
func fill(t *testing.T, locks *lock.Locks, limit int) map[string]func() {
	t.Helper()
	unlocks := make(map[string]func())
	for range limit {
		ctx, unlock := mustLock(t.Context(), t, locks, "export", lock.Limit(limit))
		unlocks[lock.Lease(ctx).Key()] = unlock
	}
	return unlocks
}

func expectUserKey(t *testing.T, err error, targets ...error) {
	t.Helper()
	for _, target := range targets {
		if !errors.Is(err, target) {
			t.Fatalf("%v does not match %v", err, target)
		}
	}
	if text := err.Error(); strings.Count(text, "export") != 1 || strings.Contains(text, "#") {
		t.Errorf("%q does not name only the user's key, once", text)
	}
}

func TestSlotsKeepTheirNames(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		unlocks := fill(t, process(), 256)
		for _, slot := range slotsOf("export", 256) {
			if !store.Get(slot).Record.Held {
				t.Fatalf("%s is free", slot)
			}
			unlocks[slot]()
		}
		if page, err := store.List(t.Context(), tenure.Listing{}); err != nil || len(page.Views) != 0 {
			t.Errorf("left behind: %+v, %v", page, err)
		}
	})
}

func TestLimitIsValidated(t *testing.T) {
	long := func(n int) string { return strings.Repeat("k", n) }
	inBubble(t, func(t *testing.T, _ *holdertest.Store, process func() *lock.Locks) {
		for _, c := range []struct {
			key     string
			limit   int
			invalid string
		}{
			{"k", -1, "limit"}, {"k", 0, "limit"}, {"k", 257, "limit"}, {"", 200, "key"}, {"a\n", 200, "key"},
			{long(512), 1, ""}, {long(513), 1, "key"}, {long(498), 10, ""}, {long(499), 2, "key"},
			{long(498), 11, "key"}, {long(496), 256, ""}, {long(497), 256, "key"},
		} {
			_, unlock, err := process().Lock(t.Context(), c.key, lock.Limit(c.limit))
			unlock()
			invalid := new(tenure.InvalidError)
			if errors.As(err, &invalid) != (err != nil) || invalid.Field != c.invalid {
				t.Errorf("a key of %d bytes with the limit %d: %v", len(c.key), c.limit, err)
			}
		}
	})
}

func TestErrorsOfALimit(t *testing.T) {
	for _, limit := range []int{2, 40} {
		inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
			fill(t, process(), limit)
			h := newHolder(t, store, nil)
			locks := lock.New(h)
			_, _, err := locks.TryLock(t.Context(), "export", lock.Limit(limit))
			expectUserKey(t, err, tenure.ErrHeld)
			for _, wait := range []time.Duration{0, 2 * time.Second} {
				start := time.Now()
				_, _, err = locks.Lock(t.Context(), "export", lock.Limit(limit), lock.WaitAtMost(wait))
				expectUserKey(t, err, tenure.ErrHeld)
				if errors.Is(err, tenure.ErrUnavailable) || time.Since(start) != wait {
					t.Errorf("after %v: %v", time.Since(start), err)
				}
			}
			slow := lock.New(newHolder(t, slowStore{store, 300 * time.Millisecond}, nil))
			_, _, err = slow.Lock(t.Context(), "export", lock.Limit(limit), lock.WaitAtMost(500*time.Millisecond))
			expectUserKey(t, err, tenure.ErrHeld, context.DeadlineExceeded)

			store.SetReachable(false)
			var callers sync.WaitGroup
			for range limit + 2 {
				callers.Go(func() {
					_, _, err := locks.Lock(t.Context(), "export", lock.Limit(limit), lock.WaitAtMost(time.Second))
					if !errors.Is(err, tenure.ErrUnavailable) || errors.Is(err, tenure.ErrHeld) || strings.Contains(err.Error(), "#") {
						t.Errorf("without a cluster: %v", err)
					}
				})
			}
			callers.Wait()

			store.SetReachable(true)
			time.AfterFunc(2*time.Second, func() { _ = h.Close(t.Context()) })
			for range 2 { // while it waits, and afterwards
				_, _, err = locks.Lock(t.Context(), "export", lock.Limit(limit))
				expectUserKey(t, err, holder.ErrClosed)
			}
		})
	}
}

func TestLosingASlot(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, _ func() *lock.Locks) {
		var log logBuffer
		locks := lock.New(newHolder(t, store, log.logger()))
		first, _ := mustLock(t.Context(), t, locks, "export", lock.Limit(2))
		second, _ := mustLock(t.Context(), t, locks, "export", lock.Limit(2))
		revoke(t, store, "export#tenure-slot-1")
		_, err := lock.Held(second)
		for _, err := range []error{err, context.Cause(second)} {
			var fenced *tenure.FencedError
			if !errors.As(err, &fenced) || fenced.Key != "export" {
				t.Errorf("got %v", err)
			}
		}
		log.expect(t, 1, "lost a lease: key=export ")
		if _, err := lock.Held(first); err != nil {
			t.Errorf("the other slot: %v", err)
		}
	})
}

func TestLimitWarnsOnce(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		fill(t, process(), 20)
		wait := func() *logBuffer {
			log := new(logBuffer)
			h := newHolder(t, store, log.logger())
			for range 30 {
				go lock.New(h).Lock(t.Context(), "export", lock.Limit(20))
			}
			return log
		}
		log := wait()
		time.Sleep(90 * time.Second)
		log.expect(t, 1, "WARN.*held key: key=export ")
		log.expect(t, 1, ".+")

		store.SetReachable(false)
		log = wait()
		time.Sleep(15 * time.Second)
		log.expect(t, 1, "WARN.*for the cluster: key=export ")
		log.expect(t, 0, "#|more keys")
	})
}

// One slot is held for long, but no caller waits for long.
func TestBusyLimitDoesNotWarn(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		fill(t, process(), 2)["export"]()
		var log logBuffer
		locks := lock.New(newHolder(t, store, log.logger()))
		var callers sync.WaitGroup
		for range 3 {
			callers.Go(func() {
				for range 20 {
					_, unlock := mustLock(t.Context(), t, locks, "export", lock.Limit(2))
					time.Sleep(3 * time.Second)
					unlock()
				}
			})
		}
		callers.Wait()
		log.expect(t, 0, ".+")
	})
}

func TestNoLimitIsReentrant(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		locks := process()
		inSlot0, unlock := mustLock(t.Context(), t, locks, "export")
		check := func(ctx context.Context) {
			for _, limit := range []int{1, 2, 5} {
				for _, locks := range []*lock.Locks{locks, process()} {
					_, _, err := locks.Lock(ctx, "export", lock.Limit(limit), lock.WaitAtMost(time.Minute))
					expectUserKey(t, err, tenure.ErrInvalid)
					_, _, err = locks.TryLock(ctx, "export", lock.Limit(limit))
					expectUserKey(t, err, tenure.ErrHeld)
				}
				elsewhere, unlock := mustLock(ctx, t, lock.New(newHolder(t, holdertest.NewStore(nil), nil)), "export", lock.Limit(limit))
				if slot := lock.Lease(elsewhere).Key(); !slices.Contains(slotsOf("export", limit), slot) {
					t.Errorf("in another cluster, the limit %d has given %s", limit, slot)
				}
				unlock()
			}
			_, unlock := mustLock(context.WithoutCancel(ctx), t, locks, "export", lock.Limit(5))
			unlock()
		}
		check(inSlot0)
		_, unlockSlot1 := mustLock(t.Context(), t, locks, "export", lock.Limit(3))
		inSlot2, _ := mustLock(t.Context(), t, locks, "export", lock.Limit(3))
		unlock()
		unlockSlot1()
		check(inSlot2)
	})
}

func TestAtLeastKeepsOnlyItsSlot(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *holdertest.Store, process func() *lock.Locks) {
		locks := process()
		start := time.Now()
		for _, want := range []time.Duration{0, 0, time.Minute, time.Minute, 2 * time.Minute} {
			_, unlock := mustLock(t.Context(), t, locks, "export", lock.Limit(2), lock.AtLeast(time.Minute))
			unlock()
			if got := time.Since(start); got != want {
				t.Errorf("locked after %v, want %v", got, want)
			}
			synctest.Wait() // The holder hands back a surplus grant, for which the next call would pause.
		}
	})
}

// Workers that are no more than the slots are never refused, although they move between the slots.
func TestTryLockWithAsManyWorkersAsSlots(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, _ func() *lock.Locks) {
		var workers sync.WaitGroup
		for i := range 3 {
			locks := lock.New(newHolder(t, newLink(store, time.Duration(1+3*i)*time.Millisecond), nil))
			workers.Go(func() {
				for range 200 {
					_, unlock, err := locks.TryLock(t.Context(), "export", lock.Limit(3))
					if err != nil {
						t.Error(err)
						return
					}
					unlock()
				}
			})
		}
		workers.Wait()
	})
}

type countingStore struct {
	tenure.Store
	acquires atomic.Int64
}

func (s *countingStore) Acquire(ctx context.Context, req tenure.AcquireRequest) []tenure.Result {
	s.acquires.Add(int64(len(req.Asks)))
	return s.Store.Acquire(ctx, req)
}

// The requests must not grow as the product of callers and slots.
func TestWaitersShareTheirRequests(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		fill(t, process(), 50)
		counting := &countingStore{Store: store}
		h := newHolder(t, counting, nil)
		for range 100 {
			go lock.New(h).Lock(t.Context(), "export", lock.Limit(50))
			synctest.Wait()
		}
		if got, want := counting.acquires.Load(), int64(100+2*50); got > want {
			t.Errorf("%d acquires, want at most %d", got, want)
		}
	})
}

func TestShutdownNamesALimitOnce(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, _ func() *lock.Locks) {
		h := newHolder(t, store, nil)
		lockuse.Track(h)
		defer lockuse.Forget(h)
		unlocks := fill(t, lock.New(h), 3)
		time.AfterFunc(2*time.Second, unlocks["export#tenure-slot-2"])
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var awaited, abandoned []string
		var stopping sync.WaitGroup
		stopping.Go(func() {
			time.Sleep(time.Second)
			abandoned = lockuse.Of(h).Stop(ctx, func(key string) { awaited = append(awaited, key) })
		})
		_, _, err := lock.New(h).Lock(t.Context(), "export", lock.Limit(3))
		expectUserKey(t, err, holder.ErrClosed)
		stopping.Wait()
		if want := []string{"export"}; !slices.Equal(awaited, want) || !slices.Equal(abandoned, want) {
			t.Errorf("waited for %q, and gave up on %q", awaited, abandoned)
		}
		if store.Get("export#tenure-slot-2").Record.Held {
			t.Error("the refused caller has kept its slot")
		}
	})
}

// The caller is granted every slot in one log entry, and either its own request or the line's can return first.
func TestSurplusSlotsAreReleased(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		locks := process()
		for range 30 {
			owner := newHolder(t, store, nil)
			fill(t, lock.New(owner), 4)
			time.AfterFunc(time.Second, func() { _ = owner.Close(t.Context()) })
			_, unlock := mustLock(t.Context(), t, locks, "export", lock.Limit(4))
			time.Sleep(time.Second)
			if page, err := store.List(t.Context(), tenure.Listing{}); err != nil || len(page.Views) != 1 {
				t.Fatalf("one caller holds %+v, %v", page, err)
			}
			unlock()
		}
	})
}

// Slot 0 stays held, so only the order of the process's line keeps a caller from starving.
func TestOldestCallerGetsTheNextSlot(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *holdertest.Store, process func() *lock.Locks) {
		unlocks := fill(t, process(), 2)
		locks := process()
		var order []int
		var callers sync.WaitGroup
		for i := range 4 {
			callers.Go(func() {
				_, unlock := mustLock(t.Context(), t, locks, "export", lock.Limit(2))
				time.Sleep(time.Second)
				order = append(order, i)
				unlock()
			})
			synctest.Wait()
		}
		unlocks["export#tenure-slot-1"]()
		callers.Wait()
		if !slices.Equal(order, []int{0, 1, 2, 3}) {
			t.Errorf("the callers were served in the order %v", order)
		}
	})
}

// Option is an integer type, so a program can pass the bit that package lock uses for slots.
func TestSlotOptionOnAnOrdinaryKey(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, _ func() *lock.Locks) {
		lease, err := newHolder(t, store, nil).Acquire(t.Context(), "export", permit.Slot)
		if err != nil {
			t.Fatal(err)
		}
		if err := lease.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		expectUserKey(t, lease.AssertHeld(), tenure.ErrFenced)
	})
}

// A lossyStore loses its response to the first acquire of one key, as in a leader change.
type lossyStore struct {
	tenure.Store
	key  string
	lost atomic.Bool
}

func (s *lossyStore) Acquire(ctx context.Context, req tenure.AcquireRequest) []tenure.Result {
	results := s.Store.Acquire(ctx, req)
	if req.Asks[0].Key == s.key && !s.lost.Swap(true) {
		return nil
	}
	return results
}

func TestTryLockContinuesAfterALostRefusal(t *testing.T) {
	for _, slot := range slotsOf("export", 2) {
		inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
			fill(t, process(), 2)
			locks := lock.New(newHolder(t, &lossyStore{Store: store, key: slot}, nil))
			if _, _, err := locks.TryLock(t.Context(), "export", lock.Limit(3)); err != nil {
				t.Errorf("slot 2 is free: %v", err)
			}
		})
	}
}

// The timeout can come while the caller tries a slot, asks for slot 0 again, or waits in the queue.
func TestEveryTimeoutOfALimitMatchesErrHeld(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		fill(t, process(), 3)
		for wait := 150 * time.Millisecond; wait < time.Second; wait += 100 * time.Millisecond {
			slow := lock.New(newHolder(t, slowStore{store, 100 * time.Millisecond}, nil))
			_, _, err := slow.Lock(t.Context(), "export", lock.Limit(3), lock.WaitAtMost(wait))
			if !errors.Is(err, tenure.ErrHeld) || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("after %v: %v", wait, err)
			}
		}
	})
}

func TestLossDoesNotNameTheSlot(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		mustLock(t.Context(), t, process(), "export")
		var log logBuffer
		ctx, _ := mustLock(t.Context(), t, lock.New(newHolder(t, store, log.logger())), "export", lock.Limit(2))
		lease := lock.Lease(ctx)
		err := lease.Do(ctx, func(context.Context) error {
			revoke(t, store, lease.Key())
			return lease.AssertHeld()
		})
		if !errors.Is(err, tenure.ErrLost) || strings.Contains(err.Error(), "#") || strings.Count(err.Error(), "fenced") != 1 {
			t.Errorf("got %v", err)
		}
		log.expect(t, 1, "lost a lease")
		log.expect(t, 0, "#")
	})
}

// A forfeited permit makes the holder release a lease that is still in use.
func TestForfeitDoesNotNameTheSlot(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		mustLock(t.Context(), t, process(), "export")
		permits := permit.NewSource(tenure.MonotonicClock(), tenure.MonotonicClock())
		permits.Switch("a", func() {})
		permits.Extend("a", permits.Now(), 30*time.Second)
		permits.SetForfeited(true)
		var log logBuffer
		ctx, _ := mustLock(t.Context(), t, lock.New(newHolder(t, recoverableStore{store, permits}, log.logger())), "export", lock.Limit(2))
		time.Sleep(31 * time.Second)
		_, err := lock.Held(ctx)
		expectUserKey(t, err, tenure.ErrFenced)
		log.expect(t, 1, "nobody served: key=export ")
	})
}
