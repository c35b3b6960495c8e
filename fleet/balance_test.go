package fleet_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/longtest"
)

// Goal: a running replica that can open no tenant is retried with a growing backoff, like one that crashes,
// even if the fleet has few tenants.
func unableReplica(t *testing.T) {
	longtest.Require(t)
	for _, c := range []struct {
		replicas, tenants int
		most              int64 // in an hour
	}{{3, 30, 50}, {2, 2, 4}} {
		var failures atomic.Int64
		inWorld(t, c.replicas, c.tenants, func(w *world) {
			w.change = func(c *fleet.Config[*book]) {
				if c.Replica == "r1" {
					c.Open = func(context.Context, string, *holder.Lease) (*book, error) {
						failures.Add(1)
						return nil, errors.New("no credentials")
					}
				}
			}
		}, func(w *world, _ []*replica) {
			time.Sleep(time.Hour)
			before := failures.Load()
			time.Sleep(time.Hour)
			if n := failures.Load() - before; n > c.most || w.total() != c.tenants {
				t.Errorf("in the second hour %d of %d tenants were moved to a replica that can't open them; served are %v", n, c.tenants, w.loads())
			}
		})
	}
}

// Goal: nothing moves for balance while a roll-out is under way, but for ten minutes at most.
func twoVersions(t *testing.T) {
	skipIfShort(t)
	inWorld(t, 2, 30, asIs, func(w *world, _ []*replica) {
		time.Sleep(5 * time.Minute)
		w.change = func(c *fleet.Config[*book]) { c.Version = "v2" }
		before := w.count()
		w.join("r3")
		time.Sleep(9 * time.Minute)
		if moved := w.count() - before; moved > 0 {
			t.Errorf("%d tenants have moved while versions differ", moved)
		}
		time.Sleep(2 * time.Minute)
		w.spread(3)
	})
}

// Goal: tenants that no replica can open do not affect rebalancing. Nothing moves for balance during a
// rollout, however long they have been broken, and the healthy tenants are spread afterwards.
func rolloutBesideBroken(t *testing.T) {
	longtest.Require(t)
	const tenants, broken = 32, 4
	inWorld(t, 3, tenants, func(w *world) {
		for _, name := range w.names[:broken] {
			w.broken[name] = ""
		}
	}, func(w *world, _ []*replica) {
		time.Sleep(5 * time.Minute)
		before := w.count()
		time.Sleep(15 * time.Minute)
		if moved := w.count() - before; moved > 0 {
			t.Errorf("%d tenants have moved while nothing changed", moved)
		}
		w.join("r4")
		time.Sleep(fleet.DefaultQuiet - time.Second)
		if moved := w.count() - before; moved > 0 {
			t.Errorf("%d tenants have moved for a replica that has just come", moved)
		}
		time.Sleep(10 * time.Second)
		if w.loads()["r4"] != (tenants-broken)/4 {
			t.Errorf("the replica that has come is left with too little: %v", w.loads())
		}
	})
}

// Goal: nothing moves for balance until no replica has come for a while.
func membersCome(t *testing.T) {
	inWorld(t, 2, 30, asIs, func(w *world, _ []*replica) {
		time.Sleep(5 * time.Minute)
		before := w.count()
		for _, name := range []string{"r3", "r4", "r5"} {
			w.join(name)
			time.Sleep(fleet.DefaultQuiet - time.Second)
		}
		if moved := w.count() - before; moved > 0 {
			t.Errorf("%d tenants have moved while replicas come", moved)
		}
		time.Sleep(10 * time.Second)
		w.spread(5)
	})
}

// Goal: a replica that has crashed gets no tenants from others for a while, and each time for
// twice as long.
func crashesAgain(t *testing.T) {
	skipIfShort(t)
	inWorld(t, 3, 30, asIs, func(w *world, all []*replica) {
		r := all[slices.IndexFunc(all, func(r *replica) bool { return !r.plans() })]
		for range 3 {
			r.kill()
			time.Sleep(2 * holder.DefaultTTL)
			r = w.join(r.name)
		}
		time.Sleep(3 * fleet.DefaultQuiet) // since the last crash
		if n := w.loads()[r.name]; n > 0 {
			t.Errorf("after its third crash it got %d tenants within %v", n, 3*fleet.DefaultQuiet)
		}
		time.Sleep(fleet.DefaultQuiet)
		w.spread(3)
	})
}

// Goal: if the target of a move exits, the owner keeps serving the tenant. Running requests are not
// cancelled, and new requests do not wait for them.
func targetGivesUp(t *testing.T) {
	inWorld(t, 2, 1, asIs, func(w *world, all []*replica) {
		from := w.owner(all, w.names[0])
		to := all[(slices.Index(all, from)+1)%2]
		entered, ended := make(chan struct{}), make(chan error)
		go func() {
			ended <- from.Do(w.Context(), w.names[0], func(ctx context.Context, _ *book) error {
				close(entered)
				time.Sleep(2 * fleet.DefaultPatience)
				return ctx.Err()
			})
		}()
		<-entered
		if err := fleet.Cordon(w.Context(), w.store, "books", from.name); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Second)
		if err := to.Close(); err != nil {
			t.Error(err)
		}
		start := time.Now()
		if status, answer := from.post(w.names[0]); status != 200 || time.Since(start) > 100*time.Millisecond {
			t.Errorf("a new request is answered after %v: %d %s", time.Since(start), status, answer)
		}
		if err := <-ended; err != nil || w.count() != 1 {
			t.Errorf("the request under way: %v; opened %d times", err, w.count())
		}
	})
}

// Goal: if the target of a move is killed, the owner resumes as soon as it learns of that. An owner that
// cannot wait so long releases the tenant to the dead replica, and the tenant is served again when that lease
// has expired.
func targetDies(t *testing.T) {
	for patience, longest := range map[time.Duration]time.Duration{
		3 * holder.DefaultTTL: holder.DefaultTTL * 3 / 4,
		fleet.DefaultPatience: holder.DefaultTTL + fleet.DefaultPatience,
	} {
		inWorld(t, 2, 1, func(w *world) {
			w.change = func(c *fleet.Config[*book]) { c.Patience = patience }
		}, func(w *world, all []*replica) {
			from := w.owner(all, w.names[0])
			to := all[(slices.Index(all, from)+1)%2]
			go from.Do(w.Context(), w.names[0], func(ctx context.Context, _ *book) error {
				<-ctx.Done()
				return ctx.Err()
			})
			if err := fleet.Cordon(w.Context(), w.store, "books", from.name); err != nil {
				t.Error(err)
			}
			time.Sleep(time.Second)
			to.kill()
			if err := fleet.Uncordon(w.Context(), w.store, "books", from.name); err != nil {
				t.Error(err)
			}
			start := time.Now()
			for status := 0; status != 200; {
				status, _ = from.post(w.names[0])
			}
			if away := time.Since(start); away > longest {
				t.Errorf("with a Patience of %v it was away for %v, want at most %v", patience, away, longest)
			}
		})
	}
}

// Goal: weights that vary by 10% between lists move no tenant, even if the tenants cannot be divided evenly.
// A weight that stays larger does cause a move.
func noisyLoad(t *testing.T) {
	longtest.Require(t)
	for replicas, tenants := range map[int]int{3: 40, 10: 105} {
		var grown atomic.Bool
		inWorld(t, replicas, tenants, func(w *world) {
			w.change = func(c *fleet.Config[*book]) {
				c.Tenants = fleet.Poll(time.Minute, func(ctx context.Context) ([]fleet.Tenant, error) {
					l, err := w.list(ctx)
					for i := range l {
						l[i].Weight = 900 + rand.IntN(201)
					}
					if grown.Load() {
						l[0].Weight *= 5
					}
					return l, err
				})
			}
		}, func(w *world, _ []*replica) {
			time.Sleep(5 * time.Minute)
			before := w.count()
			time.Sleep(time.Hour)
			if moved := w.count() - before; moved > 0 {
				t.Errorf("%d of %d tenants have moved within an hour", moved, tenants)
			}
			before = w.count()
			grown.Store(true)
			time.Sleep(20 * time.Minute)
			if moved := w.count() - before; moved < 1 || moved > 15 {
				t.Errorf("%d of %d tenants have moved since one has grown", moved, tenants)
			}
		})
	}
}

// Goal: when many tenants must move, only a few move to one replica concurrently.
func fewMoveAtOnce(t *testing.T) {
	var now, most atomic.Int64
	inWorld(t, 2, 200, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Warm = func(context.Context, string) error {
				if n := now.Add(1); n > most.Load() {
					most.Store(n)
				}
				time.Sleep(time.Second)
				now.Add(-1)
				return nil
			}
		}
	}, func(w *world, _ []*replica) {
		if err := fleet.Cordon(w.Context(), w.store, "books", "r1"); err != nil {
			t.Error(err)
		}
		time.Sleep(20 * time.Second)
		if loads := w.loads(); most.Load() != 32 || loads["r2"] != 200 {
			t.Errorf("%d were on their way at once, want 32; served are %v", most.Load(), loads)
		}
	})
}
