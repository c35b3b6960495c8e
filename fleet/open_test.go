package fleet_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/longtest"
)

// Goal: while a replica warms up for a tenant, requests that come to it are forwarded to the owner, which
// still serves the tenant.
func servedWhileWarmingUp(t *testing.T) {
	inWorld(t, 2, 10, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Warm = func(context.Context, string) error { time.Sleep(2 * fleet.DefaultPatience); return nil }
		}
	}, func(w *world, all []*replica) {
		from, to := w.owner(all, w.names[0]), all[0]
		if from == to {
			to = all[1]
		}
		if err := fleet.Cordon(w.Context(), w.store, "books", from.name); err != nil {
			t.Error(err)
		}
		start := time.Now()
		for w.loads()[from.name] > 0 {
			if status, answer := to.post(w.names[0]); status != 200 || time.Since(start) > time.Minute {
				t.Fatalf("after %v: %d %s", time.Since(start), status, answer)
			}
			time.Sleep(100 * time.Millisecond)
		}
	})
}

// Goal: tenants whose Open hangs at one replica are served by another one soon after the OpenTimeout, even if
// Open ignores its context, and are not moved back to hang again. A tenant that Open returns late is closed.
func hungOpen(t *testing.T) {
	skipIfShort(t)
	for _, minds := range []bool{true, false} {
		var hang chan struct{}
		var late, closed atomic.Int64
		inWorld(t, 2, 200, func(w *world) {
			hang, w.hangs = make(chan struct{}), true
			w.change = func(c *fleet.Config[*book]) {
				if c.Replica != "r1" {
					return
				}
				c.Open = func(ctx context.Context, tenant string, l *holder.Lease) (*book, error) {
					if minds {
						<-ctx.Done()
						return nil, ctx.Err()
					}
					<-hang
					late.Add(1)
					return &book{tenant: tenant, lease: l}, nil
				}
				c.Close = func(*book) error { closed.Add(1); return nil }
			}
		}, func(w *world, all []*replica) {
			time.Sleep(2*(fleet.DefaultOpenTimeout+fleet.DefaultPatience) + holder.DefaultTTL) // 64 are opened at once
			for range 3 {
				if w.total() != 200 {
					t.Errorf("minds %t: served are %v", minds, w.loads())
				}
				if status, answer := all[0].post(w.names[0]); status != 200 {
					t.Errorf("who can't open it answers %d %s", status, answer)
				}
				time.Sleep(time.Minute)
			}
			start := time.Now()
			if err := all[0].drain(); err != nil || time.Since(start) > time.Second {
				t.Errorf("minds %t: with none that others can't serve, it has drained after %v: %v", minds, time.Since(start), err)
			}
			close(hang)
			time.Sleep(time.Second)
			if late.Load() != closed.Load() || w.total() != 200 {
				t.Errorf("%d were opened late, %d closed; served are %v", late.Load(), closed.Load(), w.loads())
			}
		})
	}
}

// Goal: if a lease resumes after its fence, the work that Open started with its context is restarted before
// the tenant gets a request.
func resumedIsOpenedAnew(t *testing.T) {
	var contexts sync.Map
	inWorld(t, 1, 3, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			opens := c.Open
			c.Open = func(ctx context.Context, tenant string, l *holder.Lease) (*book, error) {
				contexts.Store(tenant, ctx)
				return opens(ctx, tenant, l)
			}
		}
	}, func(w *world, all []*replica) {
		all[0].link.set(false)
		time.Sleep(2 * holder.DefaultTTL)
		all[0].link.set(true)
		old := 0
		for start := time.Now(); time.Since(start) < 2*holder.DefaultTTL; time.Sleep(10 * time.Millisecond) {
			_ = all[0].Do(w.Context(), w.names[0], func(context.Context, *book) error {
				if ctx, _ := contexts.Load(w.names[0]); ctx.(context.Context).Err() != nil {
					old++
				}
				return nil
			})
		}
		if old > 0 {
			t.Errorf("%d requests met what had ended with its context", old)
		}
		contexts.Range(func(tenant, ctx any) bool {
			if ctx.(context.Context).Err() != nil {
				t.Errorf("%s is open under a context that has ended", tenant)
			}
			return true
		})
		if w.total() != 3 {
			t.Errorf("%d tenants are served", w.total())
		}
	})
}

// Goal: tenants in the queue for Open are not opened once their replica leaves or has lost them.
func openedInVain(t *testing.T) {
	skipIfShort(t)
	var leaves atomic.Bool
	var vain atomic.Int64
	inWorld(t, 2, 1000, func(w *world) {
		w.openTime = 2 * time.Second
		w.change = func(c *fleet.Config[*book]) {
			opens := c.Open
			c.Open = func(ctx context.Context, tenant string, l *holder.Lease) (*book, error) {
				if l.AssertHeld() != nil || c.Replica == "r1" && leaves.Load() {
					vain.Add(1)
				}
				return opens(ctx, tenant, l)
			}
		}
	}, func(w *world, all []*replica) {
		time.Sleep(time.Second)
		leaves.Store(true)
		if err := all[0].drain(); err != nil || vain.Load() > 0 {
			t.Errorf("drained: %v; %d tenants were opened only to be closed", err, vain.Load())
		}
		all[1].link.set(false)
		time.Sleep(2 * holder.DefaultTTL)
		if vain.Load() > 0 {
			t.Errorf("%d tenants were opened in vain", vain.Load())
		}
	})
}

// Goal: a hung Warm keeps only its own replica from the tenant, and no second call overlaps with it.
func hungWarm(t *testing.T) {
	var hang chan struct{}
	var calls sync.Map
	inWorld(t, 3, 10, func(w *world) {
		hang = make(chan struct{})
		w.change = func(c *fleet.Config[*book]) {
			if c.Replica == "r2" {
				c.Warm = func(_ context.Context, tenant string) error {
					if _, hangs := calls.LoadOrStore(tenant, true); hangs {
						t.Errorf("%s is warmed up twice at once", tenant)
					}
					<-hang
					return nil
				}
			}
		}
	}, func(w *world, all []*replica) {
		defer close(hang)
		all[1].delay(5*time.Millisecond, 0)
		if err := fleet.Cordon(w.Context(), w.store, "books", "r1"); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Minute)
		if loads := w.loads(); w.total() != 10 || loads["r1"] != 0 {
			t.Errorf("served are %v", loads)
		}
	})
}

// Goal: the planner goes on as soon as a list has come, however long that took.
func slowList(t *testing.T) {
	for range 10 {
		var lists atomic.Int64
		inWorld(t, 3, 10, func(w *world) {
			w.change = func(c *fleet.Config[*book]) {
				c.Tenants = fleet.Poll(10*time.Second, func(ctx context.Context) ([]fleet.Tenant, error) {
					if lists.Add(1) == 2 {
						time.Sleep(40 * time.Second)
					}
					return w.list(ctx)
				})
			}
		}, func(w *world, _ []*replica) {
			time.Sleep(30 * time.Second)
			for _, name := range []string{"r1", "r2"} { // one while the list is read, one after it
				if err := fleet.Cordon(w.Context(), w.store, "books", name); err != nil {
					t.Error(err)
				}
				time.Sleep(30 * time.Second)
			}
			if loads := w.loads(); loads["r3"] != 10 {
				t.Errorf("after %d lists served are %v", lists.Load(), loads)
			}
		})
	}
}

// Goal: a list of tenants that panics ends no replica, and one that hangs does not hold
// moves up for ever.
func hungList(t *testing.T) {
	var lists atomic.Int64
	var hang chan struct{}
	inWorld(t, 2, 10, func(w *world) {
		hang = make(chan struct{})
		w.change = func(c *fleet.Config[*book]) {
			c.Tenants = fleet.Poll(10*time.Second, func(ctx context.Context) ([]fleet.Tenant, error) {
				switch lists.Add(1) {
				case 1:
					return w.list(ctx)
				case 2:
					panic("poison")
				case 3:
					<-ctx.Done()
					return nil, ctx.Err()
				}
				<-hang // The call ignores its context.
				return nil, nil
			})
		}
	}, func(w *world, all []*replica) {
		defer close(hang)
		time.Sleep(2 * time.Minute)
		if err := fleet.Cordon(w.Context(), w.store, "books", "r1"); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Minute)
		if loads := w.loads(); lists.Load() < 4 || loads["r2"] != 10 {
			t.Errorf("after %d lists served are %v", lists.Load(), loads)
		}
	})
}

// Goal: if one replica can never open a tenant and the other has failed only for a while, the latter soon
// tries again.
func bothAreBarred(t *testing.T) {
	var ill, broken atomic.Bool
	inWorld(t, 2, 10, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			opens := c.Open
			c.Open = func(ctx context.Context, tenant string, l *holder.Lease) (*book, error) {
				switch {
				case c.Replica == "r1" && broken.Load():
					return nil, errors.New("broken")
				case c.Replica == "r2" && ill.Load():
					<-ctx.Done()
				}
				return opens(ctx, tenant, l)
			}
		}
	}, func(w *world, _ []*replica) {
		ill.Store(true)
		broken.Store(true)
		if err := fleet.Cordon(w.Context(), w.store, "books", "r2"); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Second)
		if err := fleet.Uncordon(w.Context(), w.store, "books", "r2"); err != nil {
			t.Error(err)
		}
		time.Sleep(fleet.DefaultOpenTimeout + 2*fleet.DefaultPatience)
		ill.Store(false)
		w.servedWithin(20 * time.Second)
	})
}

// Goal: the last replica that is left for a tenant soon tries to open it, however long its bar was.
func lastOneIsBarred(t *testing.T) {
	var ill atomic.Bool
	inWorld(t, 2, 10, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			opens := c.Open
			c.Open = func(ctx context.Context, tenant string, l *holder.Lease) (*book, error) {
				if c.Replica == "r1" && ill.Load() {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return opens(ctx, tenant, l)
			}
		}
	}, func(w *world, all []*replica) {
		ill.Store(true)
		if err := fleet.Cordon(w.Context(), w.store, "books", "r2"); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Second)
		if err := fleet.Uncordon(w.Context(), w.store, "books", "r2"); err != nil {
			t.Error(err)
		}
		time.Sleep(fleet.DefaultOpenTimeout + time.Second)
		ill.Store(false)
		w.servedWithin(time.Second)
		all[1].kill()
		time.Sleep(holder.DefaultTTL)
		w.servedWithin(6 * time.Second)
	})
}

// Goal: a tenant that comes back to the list just when the cluster is away is served
// soon after that, and not only from the next list on.
func backInAnOutage(t *testing.T) {
	virtual(t, func(t *testing.T) {
		w := newWorld(t, 10)
		defer w.end()
		var lists atomic.Int64
		w.change = func(c *fleet.Config[*book]) {
			c.Tenants = fleet.Poll(10*time.Minute, func(ctx context.Context) ([]fleet.Tenant, error) {
				l, err := w.list(ctx)
				switch lists.Add(1) {
				case 2, 3:
					return l[1:], err
				case 4:
					w.store.SetReachable(false)
					time.AfterFunc(time.Second, func() { w.store.SetReachable(true) })
				}
				return l, err
			})
		}
		w.join("r1")
		time.Sleep(25 * time.Minute)
		if w.total() != 9 {
			t.Errorf("%d tenants are served when one is retired", w.total())
		}
		time.Sleep(5*time.Minute + 30*time.Second)
		if w.total() != 10 {
			t.Errorf("%d tenants are served after %d lists", w.total(), lists.Load())
		}
	})
}

// Goal: even many tenants whose Open hangs delay their replica's other tenants only briefly. That happens
// when some of the service's databases are down.
func manyHang(t *testing.T) {
	var ill atomic.Bool
	inWorld(t, 3, 600, func(w *world) {
		w.hangs = true
		w.change = func(c *fleet.Config[*book]) {
			opens := c.Open
			c.Open = func(ctx context.Context, tenant string, l *holder.Lease) (*book, error) {
				if ill.Load() && tenant < "tenant-0400" {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return opens(ctx, tenant, l)
			}
		}
	}, func(w *world, all []*replica) {
		ill.Store(true)
		start := time.Now()
		go func() { _ = all[0].drain() }()
		for healthy := 0; healthy < 200; time.Sleep(100 * time.Millisecond) {
			healthy = 0
			w.mu.Lock()
			for _, name := range w.names[400:] {
				if b := w.open[name]; !b.closed && b.lease.AssertHeld() == nil && b.at != all[0] {
					healthy++
				}
			}
			w.mu.Unlock()
		}
		if took := time.Since(start); took > 4*fleet.DefaultPatience {
			t.Errorf("the others are served elsewhere after %v", took)
		}
	})
}

// slowWarm takes that long to prepare a tenant.
func slowWarm(d time.Duration) func(*world) {
	return func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Warm = func(ctx context.Context, _ string) error {
				select {
				case <-time.After(d):
				case <-ctx.Done():
				}
				return ctx.Err()
			}
		}
	}
}

// Goal: a replica that begins to leave while it prepares tenants of another one gets none of
// them, and does not wait for that.
func leavesWhileItWarmsUp(t *testing.T) {
	inWorld(t, 3, 30, slowWarm(4*time.Second), func(w *world, all []*replica) {
		before := w.count()
		if err := fleet.Cordon(w.Context(), w.store, "books", "r1"); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Second)
		start := time.Now()
		if err := all[1].drain(); err != nil || time.Since(start) > 4500*time.Millisecond {
			t.Errorf("drained after %v: %v", time.Since(start), err)
		}
		time.Sleep(10 * time.Second)
		if moves := w.count() - before; moves != 20 || w.loads()["r3"] != 30 {
			t.Errorf("%d moves, served are %v", moves, w.loads())
		}
	})
}

// Goal: a replica that leaves waits until others have prepared its tenants, but not for one that
// never does so in time.
func leavesOnceOthersAreWarm(t *testing.T) {
	for _, d := range []time.Duration{8 * time.Second, 32 * time.Second} {
		inWorld(t, 2, 10, func(w *world) {
			w.change = func(c *fleet.Config[*book]) {
				c.Warm = func(context.Context, string) error { time.Sleep(d); return nil }
			}
		}, func(w *world, all []*replica) {
			ctx, cancel := context.WithTimeout(w.Context(), 5*time.Minute)
			defer cancel()
			start := time.Now()
			if err := all[0].Drain(ctx); err != nil || time.Since(start) < d {
				t.Errorf("with a Warm that takes %v drained after %v: %v", d, time.Since(start), err)
			}
			time.Sleep(d) // for those that go on
		})
	}
}

// Goal: a tenant whose owner dies while another replica prepares it is served as soon as any
// other one.
func ownerDiesMeanwhile(t *testing.T) {
	inWorld(t, 3, 30, slowWarm(20*time.Second), func(w *world, all []*replica) {
		if err := fleet.Cordon(w.Context(), w.store, "books", "r1"); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Second)
		all[0].kill()
		time.Sleep(holder.DefaultTTL)
		w.servedWithin(200 * time.Millisecond)
	})
}

// Goal: tenants whose owner is only late with its renewals meanwhile still move soon.
func ownerIsLateMeanwhile(t *testing.T) {
	inWorld(t, 3, 30, slowWarm(8*time.Second), func(w *world, all []*replica) {
		if err := fleet.Cordon(w.Context(), w.store, "books", "r1"); err != nil {
			t.Error(err)
		}
		time.Sleep(2 * time.Second)
		all[0].link.set(false)
		time.Sleep(holder.DefaultTTL * 7 / 10)
		all[0].link.set(true)
		time.Sleep(10 * time.Second)
		if loads := w.loads(); w.total() != 30 || loads["r1"] > 0 {
			t.Errorf("served are %v", loads)
		}
	})
}

// Goal: a tenant that can't be opened where it was to go is served elsewhere, also while the
// planner waits for the list.
func plannerIsBusy(t *testing.T) {
	var lists atomic.Int64
	inWorld(t, 3, 30, func(w *world) {
		lists.Store(10)
		w.change = func(c *fleet.Config[*book]) {
			c.Tenants = fleet.Poll(time.Millisecond, func(ctx context.Context) ([]fleet.Tenant, error) {
				if lists.Add(1) == 2 { // the first one that begins after the moves were planned
					select {
					case <-time.After(50 * time.Second):
					case <-ctx.Done():
					}
				}
				return w.list(ctx)
			})
		}
	}, func(w *world, all []*replica) {
		w.mu.Lock()
		for _, name := range w.names {
			w.broken[name] = "r2" // from now on
		}
		w.mu.Unlock()
		lists.Store(0)
		if err := fleet.Cordon(w.Context(), w.store, "books", "r1"); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Second)
		w.servedWithin(time.Second)
	})
}

// A farCluster takes its time for each acquire.
type farCluster struct{ fleet.Cluster }

func (c farCluster) Acquire(ctx context.Context, req tenure.AcquireRequest) []tenure.Result {
	time.Sleep(20 * time.Millisecond)
	return c.Cluster.Acquire(ctx, req)
}

// Goal: a planner that retires many tenants at once does not keep the others waiting.
func manyAreRetired(t *testing.T) {
	skipIfShort(t)
	inWorld(t, 2, 1000, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Cluster, c.Tenants = farCluster{c.Cluster}, fleet.Poll(10*time.Second, w.list)
		}
	}, func(w *world, _ []*replica) {
		w.mu.Lock()
		w.names = w.names[:10]
		w.mu.Unlock()
		for w.total() > 900 {
			time.Sleep(10 * time.Millisecond)
		}
		if err := fleet.Cordon(w.Context(), w.store, "books", "r1"); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Second)
		if loads := w.loads(); loads["r1"] > 0 || loads["r2"] != 10 {
			t.Errorf("served are %v", loads)
		}
	})
}

// Goal: no second Warm overlaps with one that ignores its cancellation, even if the tenant is to move to that
// replica again.
func warmGoesOn(t *testing.T) {
	var hang chan struct{}
	var calls sync.Map
	inWorld(t, 2, 10, func(w *world) {
		hang = make(chan struct{})
		w.change = func(c *fleet.Config[*book]) {
			c.Warm = func(_ context.Context, tenant string) error {
				if _, runs := calls.LoadOrStore(tenant, true); runs {
					t.Errorf("%s is warmed up twice at once", tenant)
				}
				<-hang
				return nil
			}
		}
	}, func(w *world, _ []*replica) {
		defer close(hang)
		for _, name := range []string{"r1", "r2"} {
			if err := fleet.Cordon(w.Context(), w.store, "books", name); err != nil {
				t.Error(err)
			}
			time.Sleep(time.Second)
		}
		if err := fleet.Uncordon(w.Context(), w.store, "books", "r2"); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Minute)
	})
}

// Some tenants are damaged: no replica can open them, and each attempt takes a second.
// A replica that comes gets its part of the others all the same.
func TestDamagedTenantsSpoilNoReplica(t *testing.T) {
	longtest.Require(t)
	inWorld(t, 3, 100, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			open := c.Open
			c.Open = func(ctx context.Context, name string, l *holder.Lease) (*book, error) {
				if slices.Contains(w.names[:8], name) {
					time.Sleep(time.Second)
					return nil, errors.New("damaged")
				}
				return open(ctx, name, l)
			}
		}
	}, func(w *world, _ []*replica) {
		time.Sleep(10 * time.Minute)
		w.join("r4")
		time.Sleep(25 * time.Minute)
		if loads := w.loads(); loads["r4"] < 15 {
			t.Errorf("25 minutes after r4 has come: %v", loads)
		}
	})
}
