package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// owner returns the replica that serves a tenant.
func (w *world) owner(all []*replica, tenant string) *replica {
	w.Helper()
	for _, r := range all {
		if o, ok := r.Owner(tenant); ok && o.Here {
			return r
		}
	}
	w.Fatalf("nobody serves %s", tenant)
	return nil
}

// Goal: a new fleet serves once its members have settled, whatever its planner and
// its table hear of first.
func newFleet(t *testing.T) {
	for range 100 {
		virtual(t, func(t *testing.T) {
			w := newWorld(t, 10)
			defer w.end()
			r := w.join("r1")
			time.Sleep(2 * time.Second)
			w.owner([]*replica{r}, w.names[0])
		})
	}
}

// Goal: a tenant that one replica can't open goes to another, alone; one that
// nobody can open disturbs no other; and both are served again when they can be.
func brokenTenants(t *testing.T) {
	skipIfShort(t)
	broken := map[string]string{"tenant-0001": "r1", "tenant-0002": "r2", "tenant-0003": "r2", "tenant-0004": ""}
	inWorld(t, 3, 90, func(w *world) { w.broken = broken }, func(w *world, all []*replica) {
		time.Sleep(20 * time.Second)
		for tenant, at := range broken {
			if at != "" && w.owner(all, tenant).name == at {
				t.Errorf("%s is served by %s, which can't open it", tenant, at)
			}
		}
		if loads := w.loads(); w.total() != 89 || len(loads) != 3 || loads["r1"] < 25 || loads["r2"] < 25 || loads["r3"] < 25 {
			t.Errorf("the others are served by %v", loads)
		}
		s := all[0].Status()
		if len(s.Unserved) != 1 || s.Unserved[0].Tenant != "tenant-0004" {
			t.Errorf("nobody serves %+v", s.Unserved)
		}
		if s, err := fleet.ReadStatus(w.Context(), w.store, "books"); err != nil || len(s.Unserved) != 1 || time.Since(s.Unserved[0].Since) < 20*time.Second {
			t.Errorf("who looks at the leases sees that nobody serves %+v, %v: it was so from the beginning", s.Unserved, err)
		}
		// Replicas that cannot open some of this replica's tenants still get their share of the other
		// tenants.
		all[1].leave()
		time.Sleep(5 * time.Second)
		if loads := w.loads(); loads["r1"] < 40 || loads["r3"] < 40 {
			t.Errorf("after r2 has left the others are served by %v", loads)
		}
		// A tenant that no replica can open, as when its database is down, keeps being retried.
		time.Sleep(10 * time.Minute)
		w.mu.Lock()
		w.broken = nil
		w.mu.Unlock()
		time.Sleep(10 * time.Second)
		if w.total() != 90 {
			t.Errorf("%v are served 10s after the last tenant can be opened again", w.loads())
		}
		time.Sleep(10 * time.Minute)
		w.spread(2)
	})
}

// Goal: once one replica has seen that a new tenant is served, no replica reports it as unknown. That
// includes the planner, and an owner whose watch has not yet reported the tenant.
func ownerIsBehind(t *testing.T) {
	skipIfShort(t)
	inWorld(t, 2, 10, func(w *world) {
		w.change = func(c *fleet.Config[*book]) { c.Tenants = fleet.Poll(10*time.Second, w.list) }
	}, func(w *world, all []*replica) {
		if all[0].plans() {
			slices.Reverse(all)
		}
		slow := all[1].link
		slow.mu.Lock()
		slow.lag = 50 * time.Millisecond
		slow.mu.Unlock()
		w.mu.Lock()
		w.openTime = 20 * time.Millisecond
		for i := range 20 {
			w.names = append(w.names, fmt.Sprintf("new-%d", i))
		}
		w.mu.Unlock()
		var asking sync.WaitGroup
		for _, name := range w.names {
			asking.Go(func() {
				for served := false; !served; _, served = all[0].Owner(name) {
					time.Sleep(time.Millisecond)
				}
				if status, answer := all[0].post(name); status != http.StatusOK {
					t.Errorf("%s is answered with %d: %s", name, status, answer)
				}
			})
		}
		asking.Wait()
	})
}

// Goal: new tenants are served soon; one that is left out of two lists is closed;
// one list that is empty, or lacks it once, changes nothing; and it can come back.
func tenantsComeAndGo(t *testing.T) {
	skipIfShort(t)
	inWorld(t, 3, 30, asIs, func(w *world, all []*replica) {
		set := func(names []string) {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.names = names
		}
		full := w.names
		for _, c := range []struct {
			names []string
			wait  time.Duration
			want  int
		}{
			{append(slices.Clone(full), "new-1", "new-2"), 70 * time.Second, 32},
			{nil, 5 * time.Minute, 32},
			{make([]string, 32), 5 * time.Minute, 32}, // The names are empty, as after a column was renamed.
			{full, 30 * time.Second, 32},
			{full, 70 * time.Second, 30},
			{append(slices.Clone(full), "new-1"), 70 * time.Second, 31},
		} {
			set(c.names)
			time.Sleep(c.wait)
			if total := w.total(); total != c.want {
				t.Errorf("with %d tenants listed for %v %d are served, want %d", len(c.names), c.wait, total, c.want)
			}
		}
		if status, _ := all[0].post("new-2"); status != http.StatusNotFound {
			t.Errorf("a tenant that is gone is answered with %d", status)
		}
	})
}

// Goal: without a list a tenant is there as soon as somebody asks for it.
func tenantsOnDemand(t *testing.T) {
	inWorld(t, 2, 0, func(w *world) { w.change = func(c *fleet.Config[*book]) { c.Tenants = fleet.Tenants{} } }, func(w *world, all []*replica) {
		for i := range 10 {
			if status, answer := all[i%2].post(fmt.Sprint("t", i/2)); status != 200 {
				t.Errorf("%d %s", status, answer)
			}
		}
		if w.total() != 5 {
			t.Errorf("%d tenants are served", w.total())
		}
	})
}

// Goal: during a move, a request's nested call to its own tenant is admitted, while other requests wait and
// are forwarded. A request that never ends is cancelled before the drain's deadline, so that the tenant
// moves.
func moveWaitsForRequests(t *testing.T) {
	inWorld(t, 2, 10, asIs, func(w *world, all []*replica) {
		tenant := w.names[0]
		from := w.owner(all, tenant)
		start, entered, nested := time.Now(), make(chan struct{}), make(chan error, 1)
		ended := make(chan error, 1)
		go func() {
			ended <- from.Do(w.Context(), tenant, func(ctx context.Context, _ *book) error {
				close(entered)
				time.Sleep(time.Second)
				nested <- from.Do(ctx, tenant, func(context.Context, *book) error { return nil })
				<-ctx.Done()
				return ctx.Err()
			})
		}()
		<-entered
		left := make(chan error, 1)
		go func() { left <- from.drain() }()
		if err := <-nested; err != nil {
			t.Errorf("the nested request: %v", err)
		}
		if status, answer := from.post(tenant); status != 200 || strings.HasSuffix(answer, from.name) {
			t.Errorf("a request that waited: %d %s", status, answer)
		}
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("the endless request ended with %v", err)
		}
		if err := <-left; err != nil || time.Since(start) > 8*time.Second {
			t.Errorf("drained after %v: %v", time.Since(start), err)
		}
	})
}

// Goal: a tenant whose Close hangs can be served elsewhere when its lease has
// expired, and holds up no other.
func hangingTenantGoesAlone(t *testing.T) {
	var hang chan struct{}
	var stuck atomic.Value
	inWorld(t, 3, 30, func(w *world) {
		hang = make(chan struct{}) // in the bubble
		w.hangs = true
		stuck.Store("")
		w.change = func(c *fleet.Config[*book]) {
			closes := c.Close
			c.Close = func(b *book) error {
				if b.tenant == stuck.Load() && b.at.name == "r1" {
					<-hang
				}
				return closes(b)
			}
		}
	}, func(w *world, all []*replica) {
		defer close(hang)
		at := slices.IndexFunc(w.names, func(name string) bool { o, _ := all[0].Owner(name); return o.Here })
		stuck.Store(w.names[at])
		go func() { _ = all[0].drain() }()
		time.Sleep(time.Second)
		if loads := w.loads(); w.total() != 30 || loads["r1"] != 1 {
			t.Errorf("a second later they are served by %v", loads)
		}
		time.Sleep(holder.DefaultTTL + 2*fleet.DefaultPatience)
		if loads := w.loads(); w.total() != 30 || loads["r1"] != 0 {
			t.Errorf("in the end they are served by %v", loads)
		}
	})
}

// Goal: if the lease ends during a request, a buffered response is withheld and a stream is aborted, so that
// both clients retry.
func answerNeedsTheLease(t *testing.T) {
	inWorld(t, 2, 10, asIs, func(w *world, all []*replica) {
		r := w.owner(all, w.names[0])
		for _, streams := range []bool{false, true} {
			handler := r.Handle(func(*http.Request) string { return w.names[0] }, func(w http.ResponseWriter, req *http.Request, _ *book) error {
				fmt.Fprint(w, "done")
				if streams {
					if err := http.NewResponseController(w).Flush(); err != nil {
						t.Error(err)
					}
				}
				r.link.set(false)
				<-req.Context().Done()
				if !errors.Is(context.Cause(req.Context()), tenure.ErrFenced) {
					t.Errorf("the request ended with %v", context.Cause(req.Context()))
				}
				r.link.set(true)
				fmt.Fprint(w, " and acknowledged")
				return nil
			})
			recorder, aborted := httptest.NewRecorder(), false
			func() {
				defer func() { aborted = recover() == http.ErrAbortHandler }()
				handler.ServeHTTP(recorder, httptest.NewRequest("GET", "/", nil))
			}()
			if got := recorder.Body.String(); streams && (!aborted || got != "done") || !streams && (recorder.Code != 503 || strings.Contains(got, "done")) {
				t.Errorf("streams %t: aborted %t, %d %q", streams, aborted, recorder.Code, got)
			}
			time.Sleep(5 * time.Second)
			r = w.owner(all, w.names[0]) // The same replica reopens the tenant, unless its lease has expired.
		}
	})
}

// Goal: a tenant whose owner was cut off just until its fence is soon served again, whichever replica has
// queued for it.
func backAtTheFence(t *testing.T) {
	skipIfShort(t)
	for range 50 {
		inWorld(t, 3, 10, asIs, func(w *world, all []*replica) {
			r := w.owner(all, w.names[0])
			r.link.set(false)
			err := r.Do(w.Context(), w.names[0], func(ctx context.Context, _ *book) error {
				<-ctx.Done()
				return nil
			})
			if !errors.Is(err, tenure.ErrFenced) {
				t.Errorf("the request ended with %v", err)
			}
			r.link.set(true)
			time.Sleep(5 * time.Second)
			w.owner(all, w.names[0])
		})
	}
}

// Goal: a tenant that a request reports as broken is closed and reopened.
func brokenIsOpenedAnew(t *testing.T) {
	inWorld(t, 2, 10, asIs, func(w *world, all []*replica) {
		r, before := w.owner(all, w.names[0]), w.count()
		err := r.Do(w.Context(), w.names[0], func(context.Context, *book) error { return fmt.Errorf("the disk: %w", fleet.ErrBroken) })
		if !errors.Is(err, fleet.ErrBroken) {
			t.Error(err)
		}
		time.Sleep(time.Second)
		if w.total() != 10 || w.count() != before+1 {
			t.Errorf("%d served, %d opened", w.total(), w.count()-before)
		}
	})
}

// Goal: a tenant's state that a request reports as broken during a move is not served again, even if the
// target of the move gives up.
func brokenWhileItMoves(t *testing.T) {
	inWorld(t, 2, 1, asIs, func(w *world, all []*replica) {
		from := w.owner(all, w.names[0])
		to := all[1-slices.Index(all, from)]
		if err := from.Do(w.Context(), w.names[0], func(ctx context.Context, _ *book) error {
			cordoned := fleet.Cordon(ctx, w.store, "books", from.name)
			time.Sleep(time.Second)
			broken := from.Do(ctx, w.names[0], func(context.Context, *book) error { return fleet.ErrBroken })
			if !errors.Is(broken, fleet.ErrBroken) {
				t.Error(broken)
			}
			err := errors.Join(cordoned, to.Close(), fleet.Uncordon(ctx, w.store, "books", from.name))
			time.Sleep(time.Second) // until from has heard of that
			return err
		}); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Second)
		if w.total() != 1 || w.count() != 2 {
			t.Errorf("%d served, opened %d times", w.total(), w.count())
		}
	})
}

// Goal: two replicas that leave concurrently are empty in a moment, and few of their tenants move twice.
func twoLeave(t *testing.T) {
	inWorld(t, 4, 100, asIs, func(w *world, all []*replica) {
		before, start := w.count(), time.Now()
		var leaving sync.WaitGroup
		for _, r := range all[:2] {
			leaving.Go(func() {
				if err := r.drain(); err != nil {
					t.Error(err)
				}
			})
		}
		leaving.Wait()
		if took := time.Since(start); took > time.Second {
			t.Errorf("they have left after %v", took)
		}
		time.Sleep(time.Second)
		if moved := w.count() - before; moved < 50 || moved > 75 {
			t.Errorf("%d tenants have moved, want 50 and a few that went to the one which was seen to leave later", moved)
		}
		w.spread(2)
	})
}

// Goal: a tenant whose Open or Close panics harms no other tenant and no replica.
func servicePanics(t *testing.T) {
	inWorld(t, 3, 30, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			opens, closes := c.Open, c.Close
			c.Open = func(ctx context.Context, tenant string, l *holder.Lease) (*book, error) {
				if tenant == "tenant-0001" {
					panic("poison")
				}
				return opens(ctx, tenant, l)
			}
			c.Close = func(b *book) error {
				_ = closes(b)
				panic("poison")
			}
		}
	}, func(w *world, all []*replica) {
		if err := all[0].drain(); err == nil || !strings.Contains(err.Error(), "Close panicked: poison") {
			t.Errorf("the drain returned %v", err)
		}
		time.Sleep(time.Second)
		if s := all[1].Status(); w.total() != 29 || len(s.Unserved) != 1 || s.Unserved[0].Tenant != "tenant-0001" {
			t.Errorf("%d are served, and nobody serves %+v", w.total(), s.Unserved)
		}
	})
}

// Goal: a request with an invalid tenant name is refused immediately, and such a name in a list does not keep
// the other tenants from being served.
func oddNames(t *testing.T) {
	long := strings.Repeat("n", 400)
	odd := []string{"", "\xff", "a\nb", long}
	good := []string{"a/b", "a//b/", "?a=b", "%2f", "t\u00fcr", " "}
	for _, listed := range []bool{true, false} {
		inWorld(t, 2, 0, func(w *world) {
			w.names = append(slices.Clone(odd), good...)
			if !listed {
				w.change = func(c *fleet.Config[*book]) { c.Tenants = fleet.Tenants{} }
			}
		}, func(w *world, all []*replica) {
			do := func(r *replica, name string) error {
				return r.Do(w.Context(), name, func(context.Context, *book) error { return nil })
			}
			for _, name := range odd {
				start := time.Now()
				if err := do(all[0], name); !errors.Is(err, fleet.ErrNoTenant) || time.Since(start) > 0 {
					t.Errorf("%.10q is answered after %v with %v", name, time.Since(start), err)
				}
			}
			for _, name := range good {
				var elsewhere *fleet.ElsewhereError
				if err := do(all[0], name); err != nil && !errors.As(err, &elsewhere) {
					t.Errorf("%q: %v", name, err)
				}
			}
			if err := all[0].drain(); err != nil {
				t.Error(err)
			}
			for _, name := range good {
				if err := do(all[1], name); err != nil {
					t.Errorf("%q, after it has moved: %v", name, err)
				}
			}
		})
	}
}

// Goal: where two replicas are asked for a new tenant at once, neither keeps its
// client waiting for the other.
func twoAskedAtOnce(t *testing.T) {
	inWorld(t, 3, 0, func(w *world) { w.change = func(c *fleet.Config[*book]) { c.Tenants = fleet.Tenants{} } }, func(w *world, all []*replica) {
		start := time.Now()
		var asking sync.WaitGroup
		for i := range 30 {
			asking.Go(func() {
				if status, answer := all[i%3].post(fmt.Sprint("t", i/3)); status != 200 {
					t.Errorf("%d %s", status, answer)
				}
			})
		}
		asking.Wait()
		if took := time.Since(start); took > time.Second {
			t.Errorf("all are answered after %v", took)
		}
	})
}

// breakTenant makes a tenant close without a move to another replica.
func (r *replica) breakTenant(tenant string) {
	r.Helper()
	err := r.Do(r.Context(), tenant, func(context.Context, *book) error { return fleet.ErrBroken })
	if !errors.Is(err, fleet.ErrBroken) {
		r.Error(err)
	}
}

// Goal: a tenant whose Close takes so long that its lease is given up is served
// again when it is closed.
func slowCloseWithoutHeir(t *testing.T) {
	inWorld(t, 2, 10, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			closes := c.Close
			c.Close = func(b *book) error {
				time.Sleep(fleet.DefaultPatience + time.Second)
				return closes(b)
			}
		}
	}, func(w *world, all []*replica) {
		w.owner(all, w.names[0]).breakTenant(w.names[0])
		time.Sleep(fleet.DefaultPatience + 2*time.Second)
		if w.total() != 10 {
			t.Errorf("%d tenants are served", w.total())
		}
	})
}

// Goal: a tenant whose Close never returns is served elsewhere when its lease has
// expired.
func hungCloseWithoutHeir(t *testing.T) {
	var hang chan struct{}
	inWorld(t, 2, 10, func(w *world) {
		hang, w.hangs = make(chan struct{}), true
		w.change = func(c *fleet.Config[*book]) {
			c.Close = func(*book) error { <-hang; return nil }
		}
	}, func(w *world, all []*replica) {
		defer close(hang)
		r := w.owner(all, w.names[0])
		r.breakTenant(w.names[0])
		time.Sleep(fleet.DefaultPatience + holder.DefaultTTL + time.Second)
		if w.total() != 10 || w.owner(all, w.names[0]) == r {
			t.Errorf("%d tenants are served", w.total())
		}
		time.Sleep(time.Minute)
		if w.count() != 11 {
			t.Errorf("%d tenants were opened", w.count())
		}
	})
}

// Goal: a leaving replica gets no more tenants: neither new ones, nor any from a planner that has not yet
// seen it leave.
func whoLeavesGetsNothing(t *testing.T) {
	inWorld(t, 3, 60, func(w *world) { w.change = func(c *fleet.Config[*book]) { c.Tenants = fleet.Tenants{} } }, func(w *world, all []*replica) {
		for i, name := range w.names {
			all[i%3].post(name)
		}
		planner := slices.IndexFunc(all, (*replica).plans)
		leaves, other := all[(planner+1)%3], all[(planner+2)%3]
		slow := all[planner].link
		slow.mu.Lock()
		slow.lag = 20 * time.Millisecond
		slow.mu.Unlock()
		go func() { _ = other.drain() }()
		if err := leaves.drain(); err != nil {
			t.Error(err)
		}
		for range 100 {
			if status, answer := leaves.post(fmt.Sprint("new-", w.count())); status != 200 || strings.HasSuffix(answer, leaves.name) {
				t.Errorf("a new tenant is answered with %d: %s", status, answer)
			}
			if n := w.loads()[leaves.name]; n > 0 {
				t.Fatalf("%d tenants have come to a replica that has left", n)
			}
			time.Sleep(20 * time.Millisecond)
		}
	})
}
