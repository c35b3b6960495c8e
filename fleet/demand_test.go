package fleet_test

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/keyspace"
)

// onDemand configures a world for on-demand tenants, with further changes.
func onDemand(d fleet.Demand, changes ...func(*fleet.Config[*book])) func(*world) {
	return func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Tenants = fleet.OnDemand(d)
			for _, change := range changes {
				change(c)
			}
		}
	}
}

// beforeOpen runs a hook before each Open, which fails with the hook's error.
func beforeOpen(hook func(replica, tenant string) error) func(*fleet.Config[*book]) {
	return func(c *fleet.Config[*book]) {
		open := c.Open
		c.Open = func(ctx context.Context, tenant string, l *holder.Lease) (*book, error) {
			if err := hook(c.Replica, tenant); err != nil {
				return nil, err
			}
			return open(ctx, tenant, l)
		}
	}
}

func closeTakes(d time.Duration) func(*fleet.Config[*book]) {
	return func(c *fleet.Config[*book]) {
		closeBook := c.Close
		c.Close = func(b *book) error { time.Sleep(d); return closeBook(b) }
	}
}

func logTo(log *logBuffer) func(*fleet.Config[*book]) {
	return func(c *fleet.Config[*book]) { c.Logger = hclog.New(&hclog.LoggerOptions{Output: log}) }
}

// records returns the number of records under a prefix of the fleet's keys.
func (w *world) records(prefix string) (n int) {
	w.Helper()
	w.must(keyspace.Each(w.Context(), w.store, "books/"+prefix, func(tenure.View) { n++ }))
	return n
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// expect posts a request and checks its status.
func (r *replica) expect(tenant string, want int) {
	r.Helper()
	if status, body := r.post(tenant); status != want {
		r.Errorf("%s via %s: %d %s, want %d", tenant, r.name, status, body, want)
	}
}

// follow repeats a call at the replica that each ElsewhereError names.
func (r *replica) follow(call func(*replica) error) error {
	for at := r; ; time.Sleep(time.Millisecond) {
		var elsewhere *fleet.ElsewhereError
		if err := call(at); !errors.As(err, &elsewhere) {
			return err
		}
		r.mu.Lock()
		at = cmp.Or(r.replicas[elsewhere.Owner.Addr], r)
		r.mu.Unlock()
	}
}

// use runs work at the tenant's owner.
func (r *replica) use(tenant string, work func(context.Context, *book) error) error {
	return r.follow(func(at *replica) error { return at.Do(r.Context(), tenant, work) })
}

func noWork(context.Context, *book) error { return nil }

// occupy keeps a request running until it is cancelled or stop is called.
func (r *replica) occupy(tenant string) (stop func()) {
	r.Helper()
	entered, stopped := make(chan error, 2), make(chan struct{})
	go func() {
		entered <- r.use(tenant, func(ctx context.Context, _ *book) error {
			entered <- nil
			select {
			case <-ctx.Done():
			case <-stopped:
			}
			return nil
		})
	}()
	r.must(<-entered)
	return func() { close(stopped) }
}

// repeat calls each of n workers in a loop until stop is called.
func repeat(n int, step func(worker int)) (stop func()) {
	var stopped atomic.Bool
	var workers sync.WaitGroup
	for i := range n {
		workers.Go(func() {
			for !stopped.Load() {
				step(i)
			}
		})
	}
	return func() { stopped.Store(true); workers.Wait() }
}

func TestDemandSleepsAndWakes(t *testing.T) {
	inWorld(t, 3, 30, onDemand(fleet.Demand{Idle: time.Second}), func(w *world, all []*replica) {
		var requests sync.WaitGroup
		for i := range 90 {
			requests.Go(func() { all[i%3].expect(w.names[i/3], 200) })
		}
		requests.Wait()
		stop := all[0].occupy(w.names[0])
		time.Sleep(900 * time.Millisecond)
		if s := all[0].Status(); w.count() != 30 || s.Tenants != 30 || !s.OnDemand {
			t.Errorf("%d opens, status %+v", w.count(), s)
		}
		time.Sleep(5 * time.Second)
		if w.total() != 1 {
			t.Errorf("%d are open, want only the busy one", w.total())
		}
		stop()
		time.Sleep(time.Minute)
		if s := all[0].Status(); w.count() != 30 || w.records("t/")+s.Tenants+len(s.Unserved) != 0 {
			t.Errorf("%d opens, %d records, status %+v", w.count(), w.records("t/"), s)
		}
		all[0].expect(w.names[0], 200)
	})
}

func TestDemandUnknownNames(t *testing.T) {
	var running, opens atomic.Int32
	exists := func(_ context.Context, name string) (bool, error) {
		if running.Add(1) > 64 {
			t.Error("more than 64 concurrent calls of Exists")
		}
		defer running.Add(-1)
		time.Sleep(time.Millisecond)
		if name == "panic" {
			panic("secret")
		}
		return name == "just-deleted", nil
	}
	var log logBuffer
	reject := beforeOpen(func(_, _ string) error { opens.Add(1); return fleet.ErrNoTenant })
	inWorld(t, 1, 500, onDemand(fleet.Demand{Exists: exists}, reject, logTo(&log)), func(w *world, all []*replica) {
		before, start := w.records(""), time.Now()
		var requests sync.WaitGroup
		for _, name := range append(w.names, "just-deleted") {
			requests.Go(func() { all[0].expect(name, 404) })
		}
		requests.Wait()
		if took := time.Since(start); took > 100*time.Millisecond || w.records("") != before {
			t.Errorf("took %v and left %d records", took, w.records("")-before)
		}
		time.Sleep(time.Minute)
		if opens.Load() != 1 || log.String() != "" {
			t.Errorf("%d opens, log %q", opens.Load(), log.String())
		}
		if status, body := all[0].post("panic"); status != 503 || strings.Contains(body, "secret") {
			t.Errorf("a failing Exists gives %d %s", status, body)
		}
	})
}

// Clients keep requesting a deleted name, so its lease is held nearly all the time.
func TestDemandUnknownNameUnderLoad(t *testing.T) {
	reject := beforeOpen(func(_, _ string) error { time.Sleep(50 * time.Millisecond); return fleet.ErrNoTenant })
	inWorld(t, 3, 0, onDemand(fleet.Demand{}, reject), func(_ *world, all []*replica) {
		defer repeat(6, func(i int) {
			time.Sleep(rand.N(20 * time.Millisecond))
			began := time.Now()
			all[i%3].expect("gone", 404)
			if time.Since(began) > 500*time.Millisecond {
				t.Errorf("the response took %v", time.Since(began))
			}
		})()
		time.Sleep(3 * time.Second)
	})
}

func TestDemandSignUpDuringExists(t *testing.T) {
	var signedUp atomic.Bool
	exists := func(context.Context, string) (bool, error) {
		defer time.Sleep(time.Second)
		return signedUp.Load(), nil
	}
	inWorld(t, 1, 0, onDemand(fleet.Demand{Exists: exists}), func(_ *world, all []*replica) {
		go all[0].post("ann")
		time.Sleep(time.Millisecond)
		signedUp.Store(true)
		all[0].expect("ann", 200)
	})
}

func TestDemandRequestDuringIdleClose(t *testing.T) {
	inWorld(t, 3, 0, onDemand(fleet.Demand{Idle: time.Second}, closeTakes(time.Second)), func(w *world, all []*replica) {
		_, first := all[0].post("ann")
		time.Sleep(1500 * time.Millisecond)
		if status, second := all[1].post("ann"); status != 200 || second != first || w.count() != 2 {
			t.Errorf("%q, then %d %q after %d opens", first, status, second, w.count())
		}
	})
}

// r1 learns late that r2 has joined, so both consider themselves responsible.
func TestDemandTwoReplicasWake(t *testing.T) {
	inWorld(t, 1, 20, onDemand(fleet.Demand{}), func(w *world, all []*replica) {
		all[0].delay(50*time.Millisecond, 0)
		all = append(all, w.join("r2"))
		var requests sync.WaitGroup
		for i := range 40 {
			requests.Go(func() { all[i%2].expect(w.names[i/2], 200) })
		}
		requests.Wait()
		time.Sleep(5 * time.Second)
		if slots := all[0].Sizes().Slots + all[1].Sizes().Slots; w.count() != 20 || slots != 20 {
			t.Errorf("%d opens and %d slots for 20 tenants", w.count(), slots)
		}
	})
}

func TestDemandEvictsLeastRecentlyUsed(t *testing.T) {
	inWorld(t, 1, 0, onDemand(fleet.Demand{MaxOpen: 3}), func(w *world, all []*replica) {
		defer all[0].occupy("busy")()
		for _, name := range []string{"a", "b", "a", "c"} {
			all[0].expect(name, 200)
			time.Sleep(2 * time.Second)
		}
		if _, open := all[0].Owner("b"); open || w.total() != 3 || w.count() != 4 {
			t.Errorf("b is open: %t; %d open after %d opens", open, w.total(), w.count())
		}
	})
}

func TestDemandFull(t *testing.T) {
	inWorld(t, 5, 10, onDemand(fleet.Demand{MaxOpen: 2}), func(w *world, all []*replica) {
		var stop func()
		for _, name := range w.names { // every slot is used, wherever the names hash to
			stop = all[0].occupy(name)
		}
		var unavailable *tenure.UnavailableError
		if err := all[0].use("more", noWork); !errors.Is(err, fleet.ErrFull) || !errors.As(err, &unavailable) || unavailable.MaybeApplied {
			t.Errorf("got %v, want ErrFull", err)
		}
		if status, body := all[1].post("more"); status != 503 || !strings.Contains(body, "MaxOpen") {
			t.Errorf("got %d %s", status, body)
		}
		time.AfterFunc(time.Second, stop)
		all[2].expect("more", 200)
		time.Sleep(11 * time.Second)
		s, err := fleet.ReadStatus(w.Context(), w.store, "books")
		w.must(err)
		var evictions, refusals uint64
		for _, r := range s.Replicas {
			evictions, refusals = evictions+r.Evictions, refusals+r.Refusals
		}
		if evictions != 1 || refusals != 2 || w.total() != 10 {
			t.Errorf("%d evictions, %d refusals, %d open", evictions, refusals, w.total())
		}
	})
}

func TestDrainingReplicaWaitsForAFullOne(t *testing.T) {
	inWorld(t, 1, 0, onDemand(fleet.Demand{MaxOpen: 1}), func(w *world, all []*replica) {
		full := all[0]
		free := full.occupy("busy")
		full.expect("more", 503)
		draining := w.join("draining")
		time.Sleep(time.Second)
		w.openTime = time.Second
		var drain sync.WaitGroup
		drain.Go(func() {
			time.Sleep(w.openTime / 2)
			time.AfterFunc(w.openTime, free)
			if err := draining.Drain(w.Context()); err != nil {
				w.Error(err)
			}
		})
		draining.expect("more", 200)
		drain.Wait()
	})
}

func TestLastReplicaRefusesWithoutWaitingAfterItsDrain(t *testing.T) {
	inWorld(t, 1, 0, onDemand(fleet.Demand{}), func(w *world, all []*replica) {
		w.must(all[0].Drain(w.Context()))
		began := time.Now()
		all[0].expect("ann", 503)
		if waited := time.Since(began); waited > 0 {
			w.Errorf("the request waited for %v", waited)
		}
	})
}

func TestDemandDrain(t *testing.T) {
	var warmed atomic.Int32
	warm := func(c *fleet.Config[*book]) {
		c.Warm = func(context.Context, string) error { warmed.Add(1); return nil }
	}
	for _, full := range []bool{false, true} {
		inWorld(t, 1, 0, onDemand(fleet.Demand{MaxOpen: 2}, warm, closeTakes(100*time.Millisecond)), func(w *world, all []*replica) {
			all[0].expect("cold", 200)
			time.Sleep(61 * time.Second)
			all[0].expect("hot", 200)
			next, moves := w.join("r2"), int32(1)
			time.Sleep(time.Second)
			if full {
				moves = 0
				stopCold, stopHot := all[0].occupy("cold"), all[0].occupy("hot")
				next.occupy("a")
				next.occupy("b")
				stopCold()
				stopHot()
			}
			all[0].leave()
			time.Sleep(time.Second)
			_, cold := next.Owner("cold")
			_, hot := next.Owner("hot")
			if n := warmed.Swap(0); cold || hot == full || n != moves {
				t.Errorf("full %t: cold is open %t, hot is open %t, %d calls of Warm", full, cold, hot, n)
			}
		})
	}
}

func TestDemandOnlyRequestsWake(t *testing.T) {
	var attempts atomic.Int32
	damaged := beforeOpen(func(_, tenant string) error {
		if tenant == "damaged" && attempts.Add(1) > 0 {
			return errors.New("damaged")
		}
		return nil
	})
	inWorld(t, 3, 0, onDemand(fleet.Demand{}, damaged), func(w *world, all []*replica) {
		all[0].expect("damaged", 503)
		all[0].expect("ann", 200)
		time.Sleep(10 * time.Second)
		owner, before := w.owner(all, "ann"), attempts.Load()
		owner.kill()
		time.Sleep(time.Minute)
		if before < 3 || before > 20 || attempts.Load() != before || w.count() != 1 || w.records("t/") != 0 {
			t.Errorf("%d failed opens, later %d; %d opens, %d records", before, attempts.Load(), w.count(), w.records("t/"))
		}
		all[(slices.Index(all, owner)+1)%3].expect("ann", 200)
	})
}

func TestDemandCapsBars(t *testing.T) {
	skipIfShort(t)
	fail := beforeOpen(func(_, _ string) error { return errors.New("damaged") })
	impatient := func(c *fleet.Config[*book]) { c.Patience = 500 * time.Millisecond }
	inWorld(t, 1, 1100, onDemand(fleet.Demand{}, fail, impatient), func(w *world, all []*replica) {
		var requests sync.WaitGroup
		for _, name := range w.names {
			requests.Go(func() { all[0].expect(name, 503) })
		}
		requests.Wait()
		if w.records("bar/") != 1000 {
			t.Errorf("%d bars", w.records("bar/"))
		}
		time.Sleep(time.Minute)
		if all[0].Sizes() != (fleet.Sizes{Peers: 1}) {
			t.Errorf("left in memory: %+v", all[0].Sizes())
		}
	})
}

// An Open that fails slowly bars its replica for minutes. An outage then removes the bar's key,
// so the others choose that replica again.
func TestBarEndsWithItsLease(t *testing.T) {
	var barred atomic.Pointer[string]
	failOnce := beforeOpen(func(replica, _ string) error {
		if !barred.CompareAndSwap(nil, &replica) {
			return nil
		}
		time.Sleep(25 * time.Second)
		return errors.New("the store does not respond")
	})
	inWorld(t, 3, 0, onDemand(fleet.Demand{Idle: time.Second}, failOnce), func(w *world, all []*replica) {
		all[0].expect("ann", 503)
		time.Sleep(25 * time.Second)
		r := all[slices.IndexFunc(all, func(r *replica) bool { return r.name == *barred.Load() })]
		if w.records("bar/") != 1 {
			t.Fatalf("%d bars, want 1", w.records("bar/"))
		}
		r.link.set(false)
		time.Sleep(20 * time.Second)
		r.link.set(true)
		time.Sleep(20 * time.Second)
		for _, entry := range all {
			entry.expect("ann", 200)
		}
	})
}

func TestDemandRollingRestartUnderLoad(t *testing.T) {
	skipIfShort(t)
	for _, idle := range []time.Duration{10 * time.Millisecond, time.Minute} {
		inWorld(t, 3, 12, onDemand(fleet.Demand{Idle: idle}, closeTakes(2*time.Millisecond)), func(w *world, all []*replica) {
			w.openTime = 2 * time.Millisecond
			entry := w.join("entry")
			stop := repeat(8, func(int) {
				entry.expect(w.names[rand.IntN(len(w.names))], 200)
				time.Sleep(rand.N(20 * time.Millisecond))
			})
			for _, r := range all {
				time.Sleep(500 * time.Millisecond)
				r.leave()
				w.join(r.name)
			}
			stop()
			if w.served < 500 || idle < time.Second && w.count() < 100 {
				t.Errorf("only %d requests and %d opens", w.served, w.count())
			}
		})
	}
}

func TestDemandModeMismatch(t *testing.T) {
	inWorld(t, 1, 3, asIs, func(w *world, all []*replica) {
		refused := func(tenants fleet.Tenants, want string) {
			t.Helper()
			_, err := fleet.Join(w.Context(), fleet.Config[int]{
				Name: "books", Cluster: w.store, Replica: "odd", Tenants: tenants, Clock: tenure.MonotonicClock(),
				Open: func(context.Context, string, *holder.Lease) (int, error) {
					t.Error("a refused replica opened a tenant")
					return 0, nil
				},
			})
			if !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), want) {
				t.Errorf("Join: %v, want %q", err, want)
			}
		}
		refused(fleet.OnDemand(fleet.Demand{Idle: -1}), "idle")
		refused(fleet.OnDemand(fleet.Demand{MaxOpen: -1}), "max_open")
		refused(fleet.OnDemand(fleet.Demand{}), `"r1"`)
		all[0].leave()
		var log logBuffer
		onDemand(fleet.Demand{}, logTo(&log))(w)
		r := w.join("r1")
		r.expect(w.names[0], 200)

		// A replica of an older version announces itself without any check.
		old := tenure.AcquireRequest{Owner: "old/1", Asks: []tenure.Ask{{Key: "books/m/old/1?addr=", RequestID: "1", TTL: 10 * time.Second}}}
		w.must(w.store.Acquire(w.Context(), old)[0].Err)
		time.Sleep(5 * time.Second)
		if s := r.Status(); !s.Replicas[0].WrongMode || s.Tenants != 1 || strings.Count(log.String(), "without OnDemand") != 1 {
			t.Errorf("status %+v, log %q", s, log.String())
		}
		r.leave()
		time.Sleep(time.Minute)
		refused(fleet.Tenants{}, "cannot switch back")
	})
}

// Without OnDemand or a list, a name that Open rejects is not retried either.
func TestUnlistedUnknownName(t *testing.T) {
	var opens atomic.Int32
	var exists atomic.Bool
	inWorld(t, 2, 0, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Tenants = fleet.Tenants{}
			beforeOpen(func(_, _ string) error {
				opens.Add(1)
				if !exists.Load() {
					return fleet.ErrNoTenant
				}
				return nil
			})(c)
		}
	}, func(w *world, all []*replica) {
		all[0].expect("ann", 404)
		for i, r := range all {
			r.leave()
			all[i] = w.join(r.name)
		}
		time.Sleep(time.Minute)
		if opens.Load() != 1 || len(all[0].Status().Unserved) != 0 {
			t.Errorf("%d opens, status %+v", opens.Load(), all[0].Status())
		}
		exists.Store(true)
		all[0].expect("ann", 200)
		time.Sleep(time.Minute)
		if w.total() != 1 || w.records("retired/") != 0 {
			t.Errorf("%d open, %d marks", w.total(), w.records("retired/"))
		}
	})
}
