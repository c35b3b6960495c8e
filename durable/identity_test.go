package durable_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

// errCrash is not retried, like the end of a process.
var errCrash = fmt.Errorf("injected crash: %w", context.Canceled)

// crashAt fails every call of the backend from the nth on, and reports whether it has.
func crashAt(b durable.Backend, n int32) (_ *durable.Store, crashed func() bool) {
	var calls atomic.Int32
	return durable.New(scenario.Intercepted{Backend: b, Around: func(_ string, call func() error) error {
		if calls.Add(1) >= n {
			return errCrash
		}
		return call()
	}}), func() bool { return calls.Load() >= n }
}

// A site is a lease cluster with one holder. It needs virtual time.
type site struct {
	*holdertest.Store
	t      *testing.T
	holder *holder.Holder
}

func newSite(t *testing.T) site {
	cluster := holdertest.NewStore(tenure.MonotonicClock())
	h, err := holder.New(holder.Config{Store: cluster, Replica: "r1", Clock: tenure.MonotonicClock()})
	must(t, err)
	t.Cleanup(func() { h.Close(context.Background()) })
	return site{cluster, t, h}
}

// lease starts a new tenure of the key.
func (s site) lease(key string) *holder.Lease {
	if old, ok := s.holder.Lookup(key); ok {
		must(s.t, old.Release(s.t.Context()))
	}
	lease, err := s.holder.Acquire(s.t.Context(), key)
	must(s.t, err)
	return lease
}

// write opens a key with the lease and appends records.
func write(t *testing.T, store *durable.Store, key string, lease *holder.Lease, records ...string) *durable.Log {
	t.Helper()
	log, err := store.Open(t.Context(), key, lease, newOptions())
	must(t, err)
	add(t, log, records...)
	return log
}

func identity(t *testing.T, b durable.Backend) durable.Identity {
	t.Helper()
	id, err := durable.New(b).Identity(t.Context())
	must(t, err)
	return id
}

func wantText(t *testing.T, err error, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if err == nil || !strings.Contains(err.Error(), part) {
			t.Errorf("got error %v, want one with %q", err, part)
		}
	}
}

func wantNoHeads(t *testing.T, b durable.Backend) {
	t.Helper()
	for id := range b.IDs(t.Context()) {
		t.Errorf("%s was written", id)
	}
}

func TestBindRefusesOtherStores(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cluster := t.Context(), newSite(t)
		right, empty, other := memory(), memory(), memory()
		for range 2 {
			must(t, durable.New(right).Bind(ctx, cluster, "notes"))
		}
		wantError(t, durable.New(empty).Bind(ctx, cluster, "notes"), durable.ErrWrongStore)
		wantNoHeads(t, empty)

		open(t, other, 1)
		err := durable.New(other).Bind(ctx, cluster, "notes")
		wantError(t, err, durable.ErrWrongStore)
		wantText(t, err, identity(t, right).ID, identity(t, other).ID)

		err = durable.New(right).Bind(ctx, cluster, "mail")
		wantError(t, err, durable.ErrWrongStore)
		wantText(t, err, `"notes"`)
		must(t, durable.New(other).Bind(ctx, cluster, "mail"))
		must(t, durable.New(right).Bind(ctx, newSite(t), "notes")) // the cluster was bootstrapped again
		for _, name := range []string{"", "a/b", "a\n"} {
			wantError(t, durable.New(right).Bind(ctx, cluster, name), tenure.ErrInvalid)
		}
	})
}

func TestConcurrentBindsChooseOneStore(t *testing.T) {
	for _, latency := range []time.Duration{time.Millisecond, 2 * time.Second} { // the second outlasts the lock
		synctest.Test(t, func(t *testing.T) {
			cluster, backends := newSite(t), []durable.Backend{memory(), memory(), memory()}
			var bound [3]atomic.Int32
			var replicas sync.WaitGroup
			for i := range 6 {
				replicas.Go(func() {
					err := durable.New(scenario.Intercepted{Backend: backends[i%3], Around: func(_ string, call func() error) error {
						time.Sleep(latency)
						return call()
					}}).Bind(t.Context(), cluster, "notes")
					if err == nil {
						bound[i%3].Add(1)
					} else {
						wantError(t, err, durable.ErrWrongStore)
					}
				})
			}
			replicas.Wait()
			counts := []int32{bound[0].Load(), bound[1].Load(), bound[2].Load()}
			slices.Sort(counts)
			if counts[1] > 0 || latency < time.Second && counts[2] != 2 {
				t.Errorf("replicas bound per store: %v", counts)
			}
			must(t, durable.New(backends[0]).Adopt(t.Context(), cluster, "notes"))
			must(t, durable.New(backends[0]).Bind(t.Context(), cluster, "notes"))
		})
	}
}

func TestBindSurvivesACrashAtEveryStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for step, more := int32(1), true; more; step++ {
			cluster, disk := newSite(t), durable.NewMemDisk()
			var calls atomic.Int32
			_ = durable.New(disk.Mount(func() error {
				if calls.Add(1) >= step {
					return errCrash
				}
				return nil
			})).Bind(t.Context(), cluster, "notes")
			for range 2 {
				must(t, durable.New(disk.Mount(nil)).Bind(t.Context(), cluster, "notes"))
				disk.LosePower(func() bool { return false })
			}
			more = calls.Load() >= step
		}
	})
}

func TestBindAfterAnUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		hasRun := func() site {
			cluster := newSite(t)
			cluster.lease("notes/t/k")
			return cluster
		}
		empty := memory()
		must(t, durable.Probe(ctx, empty))
		wantError(t, durable.New(empty).Bind(ctx, hasRun(), "notes"), durable.ErrWrongStore)
		if id := identity(t, empty); id.ID != "" {
			t.Errorf("the refused store has identity %v", id)
		}

		old, _ := goldenDir(t)
		must(t, durable.New(old).Bind(ctx, hasRun(), "notes"))
		wantRecords(t, old, 3, "a", "b", "c", "d")

		unused := memory() // 0.2.0 ran on it, but had no tenant
		durable.ProbeLikeOldRelease(t, unused)
		must(t, durable.Probe(ctx, unused))
		must(t, durable.New(unused).Bind(ctx, hasRun(), "notes"))
	})
}

func TestAdoptAndWatchBinding(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cluster := t.Context(), newSite(t)
		old, next := durable.New(memory()), durable.New(memory())
		must(t, old.Bind(ctx, cluster, "notes"))
		wantError(t, next.Bind(ctx, cluster, "notes"), durable.ErrWrongStore)
		changed := make(chan error, 2)
		for _, store := range []*durable.Store{old, next} {
			go func() { changed <- store.WatchBinding(ctx, cluster, "notes") }()
		}

		member := cluster.lease("notes/m/r1/x?addr=a")
		wantText(t, next.Adopt(ctx, cluster, "notes"), "running replicas")
		wantText(t, old.Adopt(ctx, cluster, "mail"), "fleet notes has running replicas")
		must(t, member.Release(ctx))
		cluster.SetReachable(false)
		time.Sleep(2 * time.Minute)
		cluster.SetReachable(true)
		time.Sleep(time.Minute + 7*time.Second)
		if len(changed) > 0 {
			t.Fatalf("the watch ended early: %v", <-changed)
		}

		start := time.Now()
		must(t, next.Adopt(ctx, cluster, "notes"))
		must(t, <-changed)
		must(t, <-changed)
		if waited := time.Since(start); waited > 2*time.Second {
			t.Errorf("the watches took %v", waited)
		}
		must(t, next.Bind(ctx, cluster, "notes"))
		wantError(t, old.Bind(ctx, cluster, "notes"), durable.ErrWrongStore)
	})
}

func TestMissingVolumeIsAnError(t *testing.T) { synctest.Test(t, missingVolume) }

func missingVolume(t *testing.T) {
	for _, below := range []string{".", "notes"} { // the store is the mount point, or below it
		ctx, volume := t.Context(), filepath.Join(t.TempDir(), "mnt")
		b := durable.Dir(filepath.Join(volume, below))
		store := durable.New(b)
		log := write(t, store, "k", scenario.Lease(t, 1), "before")
		must(t, os.Rename(volume, volume+".detached"))
		must(t, os.Mkdir(volume, 0o700))

		wantError(t, errorOf(log.Append(ctx, []byte("during"))), durable.ErrBroken)
		refused := func() {
			t.Helper()
			wantError(t, errorOf(store.Open(ctx, "k", scenario.Lease(t, 3), newOptions())), tenure.ErrUnavailable)
			wantError(t, errorOf(store.Open(ctx, "k", scenario.Lease(t, 3), durable.Options{Apply: newOptions().Apply})), tenure.ErrUnavailable)
			wantError(t, store.Erase(ctx, "k", scenario.Lease(t, 3)), tenure.ErrUnavailable)
			wantError(t, store.Sweep(ctx), tenure.ErrUnavailable)
			wantError(t, errorOf(keysOf(t, store)), tenure.ErrUnavailable)
		}
		refused()
		wantNoHeads(t, b)
		if below != "." {
			wantError(t, durable.Probe(ctx, b), tenure.ErrUnavailable)
		}
		open(t, durable.Dir(filepath.Join(volume, below)), 2) // another process writes to the mount point
		refused()

		must(t, os.RemoveAll(volume))
		must(t, os.Rename(volume+".detached", volume))
		wantRecords(t, b, 4, "before")
	}
}

// A switchable is a volume that can be replaced.
type switchable struct{ durable.Backend }

func TestVolumeDisappearsAtEveryStepOfOpen(t *testing.T) { synctest.Test(t, volumeDisappears) }

func volumeDisappears(t *testing.T) {
	for step, more := int32(1), true; more; step++ {
		volume, calls := &switchable{memory()}, int32(-1000)
		var mu sync.Mutex
		store := durable.New(scenario.Intercepted{Backend: volume, Around: func(_ string, call func() error) error {
			mu.Lock()
			defer mu.Unlock()
			if calls++; calls == step {
				volume.Backend = memory()
			}
			return call()
		}})
		write(t, store, "other", scenario.Lease(t, 1))
		calls = 0
		log, err := store.Open(t.Context(), "k", scenario.Lease(t, 2), newOptions())
		if more = calls >= step; more && err == nil && errorOf(log.Append(t.Context(), nil)) == nil {
			t.Errorf("step %d: a record was acknowledged on the wrong volume", step)
		}
	}
}

func TestDamagedIdentityIsReplacedByAdopt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cluster, b := t.Context(), newSite(t), memory()
		must(t, durable.New(b).Bind(ctx, cluster, "notes"))
		write(t, durable.New(b), "k", scenario.Lease(t, 1), "a")
		damageHead(t, b, "\x00identity")
		wantError(t, durable.New(b).Bind(ctx, cluster, "notes"), durable.ErrDamaged)
		wantText(t, errorOf(tryOpen(t, b, 2, newOptions())), "tenure data adopt")
		must(t, durable.New(b).Adopt(ctx, cluster, "notes"))
		must(t, durable.New(b).Bind(ctx, cluster, "notes"))
		wantRecords(t, b, 2, "a")
	})
}

func damageHead(t *testing.T, b durable.Backend, key string) {
	_, version, err := b.Head(t.Context(), scenario.ID(key))
	must(t, err)
	must(t, errorOf(b.Swap(t.Context(), scenario.ID(key), version, []byte("garbage"))))
}
