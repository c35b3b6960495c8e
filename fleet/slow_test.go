package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/longtest"
)

// servedWithin checks that all tenants are served that soon.
func (w *world) servedWithin(bound time.Duration) {
	w.Helper()
	for start := time.Now(); w.total() < len(w.names); time.Sleep(10 * time.Millisecond) {
		if time.Since(start) > bound {
			w.Errorf("after %v served are %v", bound, w.loads())
			return
		}
	}
}

// Goal: a fleet that is restarted as a whole, and whose planner waits for the list, shares
// its tenants out without it.
func restartedWithASlowList(t *testing.T) {
	virtual(t, func(t *testing.T) {
		w := newWorld(t, 60)
		defer w.end()
		for _, name := range w.names {
			before := tenure.AcquireRequest{Owner: "old/a", Asks: []tenure.Ask{{Key: "books/t/" + name, RequestID: name, TTL: time.Second}}}
			epoch := w.store.Acquire(w.Context(), before)[0].Grant.Record.Epoch
			w.store.Release(w.Context(), tenure.ReleaseRequest{Owner: "old/a", Endings: []tenure.Ending{{Key: "books/t/" + name, Epoch: epoch}}})
		}
		w.change = func(c *fleet.Config[*book]) {
			c.Tenants = fleet.Poll(time.Minute, func(ctx context.Context) ([]fleet.Tenant, error) {
				select {
				case <-time.After(55 * time.Second):
				case <-ctx.Done():
				}
				return w.list(ctx)
			})
		}
		for i := range 6 {
			w.join(fmt.Sprintf("r%d", i+1))
			time.Sleep(500 * time.Millisecond)
		}
		w.servedWithin(20 * time.Second)
	})
}

// Goal: tenants whose Close takes longer than the Patience are served elsewhere as soon as
// they are closed.
func slowClose(t *testing.T) {
	inWorld(t, 2, 10, func(w *world) {
		w.hangs = true
		w.change = func(c *fleet.Config[*book]) {
			closes := c.Close
			c.Close = func(b *book) error {
				time.Sleep(fleet.DefaultPatience + time.Second)
				return closes(b)
			}
		}
	}, func(w *world, all []*replica) {
		start := time.Now()
		if err := all[0].drain(); err != nil {
			t.Error(err)
		}
		if err := all[0].Close(); err != nil {
			t.Error(err)
		}
		w.servedWithin(time.Second)
		if took := time.Since(start); took > fleet.DefaultPatience+2*time.Second {
			t.Errorf("they were away for %v", took)
		}
	})
}

// Goal: a tenant that is being reopened when its replica leaves is not forgotten.
func leavesWhileItOpensAnew(t *testing.T) {
	for _, drains := range []bool{false, true} {
		for after := range 12 { // the moment matters
			inWorld(t, 2, 1, asIs, func(w *world, all []*replica) {
				r := w.owner(all, w.names[0])
				r.delay(5*time.Millisecond, 0)
				r.breakTenant(w.names[0])
				time.Sleep(time.Duration(after) * time.Millisecond)
				if drains {
					if err := r.drain(); err != nil {
						t.Error(err)
					}
				}
				if err := r.Close(); err != nil {
					t.Error(err)
				}
				w.servedWithin(3 * time.Second)
			})
		}
	}
}

// Goal: a Warm that fails is not called again at once, whatever its error is.
func warmIsCancelled(t *testing.T) {
	var calls atomic.Int64
	inWorld(t, 2, 10, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Warm = func(context.Context, string) error {
				if calls.Add(1) > 1000 {
					time.Sleep(time.Second)
				}
				return fmt.Errorf("the pool: %w", context.Canceled)
			}
		}
	}, func(w *world, _ []*replica) {
		if err := fleet.Cordon(w.Context(), w.store, "books", "r1"); err != nil {
			t.Error(err)
		}
		time.Sleep(500 * time.Millisecond)
		if n := calls.Load(); n > 50 {
			t.Errorf("called %d times for 5 tenants in half a second", n)
		}
	})
}

// Goal: after a death tenants are served soon also where the cluster answers slowly.
func deathOnASlowCluster(t *testing.T) {
	for _, slow := range []time.Duration{1200 * time.Millisecond, 1800 * time.Millisecond, 2500 * time.Millisecond} {
		inWorld(t, 3, 100, asIs, func(w *world, all []*replica) {
			for _, r := range all {
				r.delay(0, slow)
			}
			time.Sleep(holder.DefaultTTL)
			all[0].kill()
			time.Sleep(holder.DefaultTTL)
			w.servedWithin(2*slow + time.Second/2)
		})
	}
}

// Goal: a replica that joins just after another replica has exited takes its part of the tenants, even while
// more replicas join.
func replaced(t *testing.T) {
	for _, after := range []time.Duration{0, 5 * time.Millisecond, 40 * time.Millisecond} {
		inWorld(t, 3, 30, asIs, func(w *world, all []*replica) {
			ends := slices.IndexFunc(all, func(r *replica) bool { return !r.plans() })
			if err := all[ends].Close(); err != nil {
				t.Error(err)
			}
			time.Sleep(after)
			w.join("r4")
			time.AfterFunc(8*time.Second, func() { w.join("r5") })
			w.servedWithin(2 * time.Second)
			time.Sleep(10 * time.Second)
		})
	}
}

// Goal: a replica that was cut off, and whose tenants others have, leaves in a moment.
func leavesAfterItLostAll(t *testing.T) {
	inWorld(t, 3, 30, asIs, func(w *world, all []*replica) {
		all[0].link.set(false)
		time.Sleep(3 * holder.DefaultTTL)
		all[0].link.set(true)
		time.Sleep(2 * time.Second)
		start := time.Now()
		if err := all[0].drain(); err != nil || time.Since(start) > time.Second {
			t.Errorf("left after %v: %v", time.Since(start), err)
		}
	})
}

// Goal: a request waits for longer than other requests may delay its tenant's move, so no request fails
// because of a stream.
func besideAStream(t *testing.T) {
	inWorld(t, 2, 10, asIs, func(w *world, all []*replica) {
		from, entered := w.owner(all, w.names[0]), make(chan struct{})
		go func() {
			_ = from.Do(w.Context(), w.names[0], func(ctx context.Context, _ *book) error {
				close(entered)
				<-ctx.Done()
				return ctx.Err()
			})
		}()
		<-entered
		w.mu.Lock()
		w.openTime = 50 * time.Millisecond
		w.mu.Unlock()
		var asking sync.WaitGroup
		asking.Go(func() {
			if err := from.drain(); err != nil {
				t.Error(err)
			}
		})
		for range 20 {
			time.Sleep(time.Millisecond)
			for _, r := range all {
				asking.Go(func() {
					if status, answer := r.post(w.names[0]); status != 200 {
						t.Errorf("%s: %d %s", r.name, status, answer)
					}
				})
			}
		}
		asking.Wait()
	})
}

// Goal: a replica ends soon also where the lease cluster is away, whatever the TTL is, and
// doesn't blame the service for it.
func endsWithoutTheCluster(t *testing.T) {
	inWorld(t, 2, 30, func(w *world) {
		w.change = func(c *fleet.Config[*book]) { c.TTL = time.Minute }
	}, func(w *world, all []*replica) {
		all[0].link.set(false)
		start := time.Now()
		err := all[0].Close()
		if took := time.Since(start); took > 2*fleet.DefaultPatience || err != nil && strings.Contains(err.Error(), "is not closed") {
			t.Errorf("ended after %v: %v", took, err)
		}
	})
}

// Goal: a planner that has read no list yet doesn't know the weights, and moves nothing for
// balance.
func planWithoutAList(t *testing.T) {
	skipIfShort(t)
	var away atomic.Bool
	inWorld(t, 3, 11, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Tenants = fleet.Poll(time.Minute, func(ctx context.Context) ([]fleet.Tenant, error) {
				l, err := w.list(ctx)
				l[0].Weight = 10
				if away.Load() {
					err = errors.New("the database is away")
				}
				return l, err
			})
		}
	}, func(w *world, all []*replica) {
		planner := all[slices.IndexFunc(all, (*replica).plans)]
		if err := fleet.Cordon(w.Context(), w.store, "books", planner.name); err != nil {
			t.Error(err)
		}
		time.Sleep(10 * time.Minute)
		before := w.count()
		away.Store(true)
		planner.kill()
		time.Sleep(10 * time.Minute)
		if moved := w.count() - before; moved > 0 {
			t.Errorf("%d tenants have moved, served are %v", moved, w.loads())
		}
	})
}

// Goal: a replica that cannot read the list does not keep the other replicas from planning.
func plannerCantList(t *testing.T) {
	longtest.Require(t)
	for _, hangs := range []bool{false, true} {
		var hang chan struct{}
		inWorld(t, 1, 30, func(w *world) {
			hang = make(chan struct{})
			w.change = func(c *fleet.Config[*book]) {
				if c.Replica == "r1" {
					c.Tenants = fleet.Poll(time.Minute, func(context.Context) ([]fleet.Tenant, error) {
						if hangs {
							<-hang
						}
						return nil, errors.New("no credentials")
					})
				}
			}
		}, func(w *world, all []*replica) {
			defer close(hang)
			w.join("r2")
			w.join("r3")
			time.Sleep(90 * time.Second)
			w.spread(3)
			time.Sleep(time.Hour)
			if all[0].plans() {
				t.Error("it plans an hour later")
			}
		})
	}
}

// Goal: tenants leave a replica as fast as ever while the database that has the list hangs.
func movesWithoutAList(t *testing.T) {
	skipIfShort(t)
	var away atomic.Bool
	inWorld(t, 2, 300, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Tenants = fleet.Poll(time.Minute, func(ctx context.Context) ([]fleet.Tenant, error) {
				if away.Load() {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return w.list(ctx)
			})
		}
	}, func(w *world, _ []*replica) {
		away.Store(true)
		time.Sleep(5 * time.Minute)
		if err := fleet.Cordon(w.Context(), w.store, "books", "r1"); err != nil {
			t.Error(err)
		}
		time.Sleep(15 * time.Second)
		if loads := w.loads(); loads["r2"] != 300 {
			t.Errorf("served are %v", loads)
		}
	})
}

// Goal: a replica that leaves doesn't wait again and again for others that can't warm up.
func leavesThoughNoneIsWarm(t *testing.T) {
	inWorld(t, 2, 100, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Warm = func(ctx context.Context, _ string) error { <-ctx.Done(); return ctx.Err() }
		}
	}, func(w *world, all []*replica) {
		ctx, cancel := context.WithTimeout(w.Context(), 40*time.Second)
		defer cancel()
		if err := all[0].Drain(ctx); err != nil {
			t.Error(err)
		}
		w.servedWithin(time.Second)
	})
}

// Goal: tenants of any weight are spread, even of the maximum weight.
func heavyTenants(t *testing.T) {
	inWorld(t, 2, 12, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Tenants = fleet.Poll(time.Minute, func(ctx context.Context) ([]fleet.Tenant, error) {
				l, err := w.list(ctx)
				for i := range 3 {
					l[i].Weight = math.MaxInt
				}
				return l, err
			})
		}
	}, func(w *world, all []*replica) {
		time.Sleep(10 * time.Minute)
		if loads := w.loads(); max(loads["r1"], loads["r2"]) != 10 {
			t.Errorf("served are %v: want all that are light beside one that is heavy", loads)
		}
	})
}

// Goal: one list that lacks a tenant changes nothing, however heavy that tenant is.
func heavyIsMissing(t *testing.T) {
	skipIfShort(t)
	var lacks atomic.Bool
	inWorld(t, 2, 11, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Tenants = fleet.Poll(5*time.Minute, func(ctx context.Context) ([]fleet.Tenant, error) {
				l, err := w.list(ctx)
				l[0].Weight = 10
				if lacks.Swap(false) {
					l = l[1:]
				}
				return l, err
			})
		}
	}, func(w *world, _ []*replica) {
		time.Sleep(17 * time.Minute)
		before := w.count()
		lacks.Store(true)
		time.Sleep(20 * time.Minute)
		if moved := w.count() - before; moved > 0 {
			t.Errorf("%d tenants have moved, served are %v", moved, w.loads())
		}
	})
}
