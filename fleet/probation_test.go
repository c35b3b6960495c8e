package fleet_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/fleet"
)

func (w *world) named(name string) *replica {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.replicas[name+":80"]
}

// crash kills a replica and restarts it after a pause.
func (w *world) crash(name string, pause time.Duration) {
	r := w.named(name)
	r.kill()
	go r.Close()
	time.Sleep(pause)
	w.join(name)
}

func (w *world) quarantinedNames() (names []string) {
	s, err := fleet.ReadStatus(w.Context(), w.store, "books")
	w.must(err)
	for _, q := range s.Quarantined {
		names = append(names, q.Tenant)
	}
	return names
}

func TestQuarantineOfCrashesAfterOpen(t *testing.T) {
	skipIfShort(t)
	for name, c := range map[string]struct {
		replicas       int
		after, restart time.Duration
		inRequest      bool
	}{
		"background":       {replicas: 3, after: 10 * time.Second, restart: 2 * time.Second},
		"all replicas die": {replicas: 1, after: 3 * time.Second, restart: 20 * time.Second},
		"request":          {replicas: 3, after: 50 * time.Millisecond, restart: 30 * time.Second, inRequest: true},
	} {
		t.Run(name, func(t *testing.T) {
			var crashes atomic.Int32
			var cured atomic.Bool
			var pending sync.WaitGroup
			inWorld(t, c.replicas, 20, func(w *world) {
				w.hangs, w.change = true, beforeOpen(func(name, tenant string) error {
					if tenant != w.names[0] || cured.Load() {
						return nil
					}
					crash := func(context.Context, *book) error {
						crashes.Add(1)
						pending.Go(func() { w.crash(name, c.restart) })
						return nil
					}
					pending.Go(func() {
						time.Sleep(c.after)
						if c.inRequest {
							_ = w.named(name).Do(w.Context(), tenant, crash)
						} else {
							_ = crash(w.Context(), nil)
						}
					})
					return nil
				})
			}, func(w *world, _ []*replica) {
				defer pending.Wait()
				defer cured.Store(true)
				for start := time.Now(); len(w.quarantinedNames()) == 0; time.Sleep(5 * time.Second) {
					if time.Since(start) > 30*time.Minute { // about 9 crashes are typical, and each further one is 4 times rarer
						t.Errorf("no quarantine after %d crashes", crashes.Load())
						return
					}
				}
				found := crashes.Load()
				t.Logf("quarantined after %d crashes", found)
				expect := func(retries int32) {
					t.Helper()
					if q := w.quarantinedNames(); len(q) != 1 || q[0] != w.names[0] || w.total() != 19 || crashes.Load() != found+retries {
						t.Errorf("quarantined %v, %d open, %d crashes, want %d", q, w.total(), crashes.Load(), found+retries)
					}
				}
				time.Sleep(4 * time.Minute)
				expect(1)
				w.must(fleet.Unquarantine(w.Context(), w.store, "books", w.names[0]))
				time.Sleep(time.Minute)
				expect(2)
				cured.Store(true)
				w.must(fleet.Unquarantine(w.Context(), w.store, "books", w.names[0]))
				time.Sleep(30 * time.Second)
				if w.total() != 20 || w.records("trial/") != 0 {
					t.Errorf("%d open, %d trial keys", w.total(), w.records("trial/"))
				}
			})
		})
	}
}

func TestKillsQuarantineNothing(t *testing.T) {
	skipIfShort(t)
	for name, c := range map[string]struct {
		victims []string
		kills   int
		apart   time.Duration
	}{
		"burst":        {[]string{"r1", "r2", "r3"}, 4, 12 * time.Second},
		"rolling":      {[]string{"r1", "r2", "r3"}, 10, 30 * time.Second},
		"two replicas": {[]string{"r1", "r2"}, 10, 12 * time.Second},
		"one replica":  {[]string{"r1"}, 10, 12 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 3, 12, func(w *world) { w.hangs = true }, func(w *world, _ []*replica) {
				for i := range c.kills {
					w.crash(c.victims[i%len(c.victims)], time.Second)
					time.Sleep(c.apart)
					if w.total() != 12 || len(w.quarantinedNames()) > 0 {
						t.Errorf("after kill %d: %d open, quarantined %v", i+1, w.total(), w.quarantinedNames())
					}
				}
			})
		})
	}
}

// A chaos test uses a short TTL, and kills a replica every few TTLs.
func TestFrequentKillsDelayNothingWithAShortTTL(t *testing.T) {
	const ttl = 2 * time.Second
	inWorld(t, 3, 12, func(w *world) {
		w.hangs, w.change = true, func(c *fleet.Config[*book]) { c.TTL = ttl }
	}, func(w *world, all []*replica) {
		for i := range 15 {
			w.crash(all[i%3].name, time.Second)
			time.Sleep(3 * ttl)
			if w.total() != 12 {
				t.Fatalf("after kill %d: %d of 12 tenants are open", i+1, w.total())
			}
		}
	})
}

// A tenant that sleeps before its probation ends is still cleared, so unrelated crashes
// do not add up to a quarantine.
func TestShortWakesClearATenant(t *testing.T) {
	inWorld(t, 3, 1, func(w *world) {
		w.hangs = true
		onDemand(fleet.Demand{Idle: time.Second})(w)
	}, func(w *world, _ []*replica) {
		w.must(fleet.Cordon(w.Context(), w.store, "books", "entry"))
		entry := w.join("entry")
		wake := func() (owner string) {
			w.must(entry.use(w.names[0], func(_ context.Context, b *book) error { owner = b.at.name; return nil }))
			return owner
		}
		for i := range 8 {
			w.crash(wake(), time.Second)
			time.Sleep(20 * time.Second)
			if q := w.quarantinedNames(); len(q) > 0 {
				t.Fatalf("quarantined after %d crashes: %v", i+1, q)
			}
			wake()
			time.Sleep(20 * time.Second)
			if w.records("probation/") != 0 {
				t.Errorf("%d probation keys remain after crash %d", w.records("probation/"), i+1)
			}
		}
	})
}

// On a full replica, tenants are evicted long before they have been idle for Idle.
func TestEvictionsClearATenant(t *testing.T) {
	inWorld(t, 1, 2, func(w *world) {
		w.hangs = true
		onDemand(fleet.Demand{Idle: time.Hour, MaxOpen: 1})(w)
	}, func(w *world, _ []*replica) {
		w.must(fleet.Cordon(w.Context(), w.store, "books", "entry"))
		entry := w.join("entry")
		wake := func(tenant string) (owner string) {
			w.must(entry.use(tenant, func(_ context.Context, b *book) error { owner = b.at.name; return nil }))
			return owner
		}
		for i := range 8 {
			w.crash(wake(w.names[0]), time.Second)
			time.Sleep(20 * time.Second)
			if q := w.quarantinedNames(); len(q) > 0 {
				t.Fatalf("quarantined after %d crashes: %v", i+1, q)
			}
			wake(w.names[0])
			time.Sleep(2 * time.Second)
			wake(w.names[1])
			time.Sleep(20 * time.Second)
		}
	})
}

// A wake for an alarm closes the tenant immediately, before it could crash the replica.
func TestBackgroundWakesClearNoTenant(t *testing.T) {
	inWorld(t, 3, 1, func(w *world) {
		w.hangs = true
		onDemand(fleet.Demand{Idle: time.Minute})(w)
	}, func(w *world, _ []*replica) {
		w.must(fleet.Cordon(w.Context(), w.store, "books", "entry"))
		entry := w.join("entry")
		for range 8 {
			w.must(entry.use(w.names[0], noWork))
			time.Sleep(3 * time.Second)
			w.crash(w.ownerOf(w.names[0]).name, time.Second)
			time.Sleep(20 * time.Second)
			if len(w.quarantinedNames()) > 0 {
				return
			}
			w.must(entry.follow(func(at *replica) error { return at.Do(fleet.Background(w.Context()), w.names[0], noWork) }))
			time.Sleep(20 * time.Second)
		}
		t.Error("no quarantine after 8 crashes")
	})
}
