package certmagic_test

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/caddyserver/certmagic"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	tenurecertmagic "example.com/tenure/integrations/certmagic"
	"example.com/tenure/lock"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Error(err)
	}
}

func newProcess(t *testing.T, store *holdertest.Store) *tenurecertmagic.Storage {
	h, err := holder.New(holder.Config{Store: store, Replica: "web", Clock: tenure.MonotonicClock()})
	check(t, err)
	t.Cleanup(func() { _ = h.Close(context.Background()) })
	return tenurecertmagic.New(nil, lock.New(h))
}

func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

// renew does what certmagic does before each attempt of an order.
func renew(ctx context.Context, s certmagic.Storage) error {
	renewer, ok := s.(certmagic.LockLeaseRenewer)
	if !ok {
		return nil
	}
	return renewer.RenewLockLease(ctx, "k", time.Minute)
}

// certmagic tries one lock per certificate before it starts, reloads certificates or stops.
func TestTryLockWithoutTheCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := holdertest.NewStore(nil)
		s := newProcess(t, store)
		store.SetReachable(false)
		ctx := within(t, 3*time.Second)
		for i := range 1000 {
			locked, err := s.TryLock(ctx, strconv.Itoa(i))
			if locked || !errors.Is(err, tenure.ErrUnavailable) || ctx.Err() != nil {
				t.Fatalf("certificate %d: %t, %v", i, locked, err)
			}
		}
		store.SetReachable(true)
		time.Sleep(10 * time.Second)
		_, _ = s.TryLock(ctx, "cancelled") // A cancelled call does not indicate an outage.
		locked, err := s.TryLock(t.Context(), "0")
		if !locked {
			t.Errorf("after the outage: %v", err)
		}
	})
}

// Three orders repeat their attempts, and an outage begins while the first has the lock.
func TestAttemptsDoNotOverlapAfterALostLock(t *testing.T) {
	for processes := 1; processes <= 3; processes++ {
		for outage := time.Duration(0); outage < 2*time.Minute; outage += 15 * time.Second {
			synctest.Test(t, func(t *testing.T) {
				store := holdertest.NewStore(nil)
				var storages []*tenurecertmagic.Storage
				for range processes {
					storages = append(storages, newProcess(t, store))
				}
				ctx := within(t, time.Hour)
				var attempts atomic.Int64
				var orders sync.WaitGroup
				for i := range 3 {
					s := storages[i%processes]
					orders.Go(func() {
						check(t, s.Lock(ctx, "k"))
						for range 3 {
							check(t, renew(ctx, s))
							if attempts.Add(1) > 1 {
								t.Errorf("attempts overlap with %d processes after an outage of %v", processes, outage)
							}
							time.Sleep(time.Minute)
							attempts.Add(-1)
							time.Sleep(time.Minute)
						}
						check(t, s.Unlock(ctx, "k"))
					})
				}
				time.Sleep(61 * time.Second)
				store.SetReachable(false)
				time.Sleep(outage)
				store.SetReachable(true)
				orders.Wait()
				check(t, newProcess(t, store).Lock(within(t, time.Second), "k"))
			})
		}
	}
}

func TestFailedRenewalCanBeRepeatedAndUnlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := holdertest.NewStore(nil)
		s := newProcess(t, store)
		check(t, s.Lock(t.Context(), "k"))
		store.SetReachable(false)
		time.Sleep(time.Minute)
		for range 2 {
			if renew(within(t, time.Second), s) == nil {
				t.Error("renewed a lost lock without the cluster")
			}
		}
		check(t, s.Unlock(t.Context(), "k"))
	})
}

// The Caddy module of 0.11.0 embeds such a storage, and takes its locks elsewhere.
func TestRenewalInAStorageWithoutLocks(t *testing.T) {
	check(t, renew(t.Context(), tenurecertmagic.New(nil, nil)))
}
