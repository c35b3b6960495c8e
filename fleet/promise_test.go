package fleet_test

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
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
	"example.com/tenure/internal/longtest"
)

// These tests assert the promises of a move on whole fleets. Package handover tests many more draws without a planner.

var (
	firstMoveSeed = flag.Uint64("move-seed", 1, "the first seed of the drawn moves")
	moveSeeds     = flag.Uint64("move-seeds", longtest.Draws[uint64](6, 2), "the number of drawn fleets in each test of moves")
)

func forMoveSeeds(t *testing.T, test func(*testing.T, *rand.Rand)) {
	for seed := *firstMoveSeed; seed < *firstMoveSeed+*moveSeeds; seed++ {
		if !t.Run(fmt.Sprint(seed), func(t *testing.T) { test(t, rand.New(rand.NewPCG(seed, 0))) }) {
			t.Fatalf("replay: go test -run '^%s$' -move-seed %d -move-seeds 1", t.Name(), seed)
		}
	}
}

// A traffic sends writes and downloads of chosen lengths through a load balancer, none of which may fail.
type traffic struct {
	*world
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup

	heldLimit time.Duration // A tenant that stays may be held for this long in five minutes.

	// world.mu guards these fields.
	entries []*replica
	sent    int
	waits   map[string][]wait // The requests of each tenant that have not started immediately.
}

type wait struct {
	from, to time.Time
	ranAt    *replica
}

func (w *world) newTraffic(entries ...*replica) *traffic {
	tr := &traffic{world: w, heldLimit: 30 * time.Second, waits: make(map[string][]wait)}
	tr.ctx, tr.cancel = context.WithCancel(w.Context())
	for _, r := range entries {
		tr.add(r)
	}
	return tr
}

func (tr *traffic) add(r *replica) *replica {
	r.mux.Handle("PUT /{tenant}", r.Handle(fleet.PathValue("tenant"), func(_ http.ResponseWriter, req *http.Request, b *book) error {
		return finish(req.Context(), tr.begin(req, b))
	}))
	r.mux.Handle("GET /{tenant}", truncateOnAbort(r.Handle(fleet.PathValue("tenant"), func(w http.ResponseWriter, req *http.Request, b *book) error {
		for left := tr.begin(req, b); left > 0; left -= time.Second {
			fmt.Fprintln(w, "row")
			w.(http.Flusher).Flush()
			if err := finish(req.Context(), min(left, time.Second)); err != nil {
				return err
			}
		}
		_, err := fmt.Fprint(w, lastRow)
		return err
	})))
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.entries = append(tr.entries, r)
	return r
}

// truncateOnAbort ends an aborted response where it is, as a server does.
func truncateOnAbort(h http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, req *http.Request) {
		defer func() {
			if cause := recover(); cause != nil && cause != http.ErrAbortHandler {
				panic(cause)
			}
		}()
		h.ServeHTTP(w, req)
	}
}

// begin records how long a request has waited, and returns its length.
func (tr *traffic) begin(req *http.Request, b *book) time.Duration {
	sent, _ := time.Parse(time.RFC3339Nano, req.Header.Get("Sent"))
	length, _ := time.ParseDuration(req.Header.Get("Length"))
	if time.Since(sent) > 0 {
		tr.mu.Lock()
		defer tr.mu.Unlock()
		tr.waits[b.tenant] = append(tr.waits[b.tenant], wait{sent, time.Now(), b.at})
	}
	return length
}

// lastRow ends a complete download.
const lastRow = "end"

func (tr *traffic) write(tenant string, length time.Duration) {
	if response := tr.request("PUT", tenant, length); response.Code != http.StatusOK {
		tr.Errorf("a write of %v to %s got %d %s", length, tenant, response.Code, response.Body)
	}
}

// download sends a read whose response begins immediately, so that no replica can repeat it.
func (tr *traffic) download(tenant string, length time.Duration) {
	if response := tr.request("GET", tenant, length); response.Code != http.StatusOK || !strings.HasSuffix(response.Body.String(), lastRow) {
		tr.Errorf("a download of %v from %s got %d %q", length, tenant, response.Code, response.Body)
	}
}

func (tr *traffic) request(method, tenant string, length time.Duration) *httptest.ResponseRecorder {
	tr.mu.Lock()
	tr.sent++
	entry := tr.entries[tr.sent%len(tr.entries)]
	tr.mu.Unlock()
	req, response := httptest.NewRequest(method, "/"+tenant, nil), httptest.NewRecorder()
	req.Header.Set("Sent", time.Now().Format(time.RFC3339Nano))
	req.Header.Set("Length", length.String())
	entry.mux.ServeHTTP(response, req)
	return response
}

// send starts a client. next returns the length of its next request, and the time until the one after that.
func (tr *traffic) send(tenant string, request func(string, time.Duration), next func() (length, interval time.Duration)) {
	tr.running.Go(func() {
		for tr.ctx.Err() == nil && !tr.Failed() {
			length, interval := next()
			tr.running.Go(func() { request(tenant, length) })
			time.Sleep(interval)
		}
	})
}

func (tr *traffic) every(interval time.Duration, tenant string, length time.Duration) {
	tr.send(tenant, tr.write, func() (time.Duration, time.Duration) { return length, interval })
}

// draw gives each tenant overlapping writes or downloads of up to the given length, and frequent short writes.
func (tr *traffic) draw(random *rand.Rand, longest time.Duration) {
	requests := []func(string, time.Duration){tr.write, tr.download}
	for _, tenant := range tr.names {
		own := rand.New(rand.NewPCG(random.Uint64(), 0))
		length := min(longest, time.Duration((0.1+1.2*own.Float64())*float64(longest)))
		varies, perLength := own.Float64(), 1+4*own.Float64()
		tr.send(tenant, requests[own.IntN(2)], func() (time.Duration, time.Duration) {
			interval := time.Duration(own.ExpFloat64() * float64(length) / perLength)
			if own.Float64() < varies {
				return time.Duration(own.Float64() * float64(length)), interval
			}
			return length, interval
		})
		tr.every(700*time.Millisecond, tenant, 10*time.Millisecond)
	}
}

func (tr *traffic) stop() {
	tr.cancel()
	tr.running.Wait()
}

// expectPauses checks the longest wait, and for how long each tenant was held in vain on its first owner.
func (tr *traffic) expectPauses(longest time.Duration, first *replica) {
	tr.Helper()
	for tenant, waits := range tr.waits {
		slices.SortFunc(waits, func(a, b wait) int { return a.from.Compare(b.from) })
		for i, start := range waits {
			if took := start.to.Sub(start.from); took > longest {
				tr.Fatalf("a request of %s has waited for %v", tenant, took)
			}
			var held time.Duration
			counted, end := start.from, start.from.Add(5*time.Minute)
			for _, w := range waits[i:] {
				if w.ranAt == first && w.to.After(counted) && w.to.Before(end) {
					held += min(w.to.Sub(counted), w.to.Sub(w.from))
					counted = w.to
				}
			}
			if held > tr.heldLimit {
				tr.Fatalf("%s was held in vain for %v within five minutes", tenant, held)
			}
		}
	}
}

// withBusyTenants runs a test on one replica whose tenants have been there for long enough to move.
func withBusyTenants(t *testing.T, tenants int, change func(*world), test func(tr *traffic, first *replica)) {
	inWorld(t, 1, tenants, change, func(w *world, all []*replica) {
		for _, name := range w.names {
			all[0].expect(name, 200)
		}
		time.Sleep(2 * fleet.DefaultQuiet)
		tr := w.newTraffic(all[0])
		defer tr.stop()
		test(tr, all[0])
	})
}

func configured(changes ...func(*fleet.Config[*book])) func(*world) {
	return func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			for _, change := range changes {
				change(c)
			}
		}
	}
}

// oneAttempt covers Quiet, the planner's interval and the time of a handover.
const oneAttempt = fleet.DefaultQuiet + 35*time.Second

func TestBusyFleetBalancesAndStops(t *testing.T) {
	forMoveSeeds(t, func(t *testing.T, random *rand.Rand) {
		mode := []func(*world){asIs, onDemand(fleet.Demand{Idle: time.Hour})}[random.IntN(2)]
		withBusyTenants(t, 6, mode, func(tr *traffic, first *replica) {
			tr.draw(random, 10*time.Second)
			tr.add(tr.join("r2"))
			tr.add(tr.join("r3"))
			time.Sleep(oneAttempt)
			tr.spread(3)

			tr.draw(random, 15*time.Second)
			time.Sleep(20 * time.Second)
			time.AfterFunc(3*time.Second, func() { // The load balancer notices the shutdown.
				tr.mu.Lock()
				defer tr.mu.Unlock()
				tr.entries = tr.entries[1:]
			})
			first.drainWithin(50 * time.Second)
			tr.stop()
			tr.expectPauses(17*time.Second, first)
		})
	})
}

func TestBalanceFailsNoRequestWithAnySettings(t *testing.T) {
	forMoveSeeds(t, func(t *testing.T, random *rand.Rand) {
		patience := []time.Duration{0, 0, 5 * time.Second, time.Minute}[random.IntN(4)]
		grace := []time.Duration{0, 40 * time.Second}[random.IntN(2)]
		openTime := []time.Duration{0, 3 * time.Second}[random.IntN(2)]
		longest := []time.Duration{5 * time.Second, 25 * time.Second, time.Minute}[random.IntN(3)]
		change := func(w *world) {
			w.openTime = openTime
			w.change = func(c *fleet.Config[*book]) {
				c.Patience = patience
				c.Grace = grace
				c.HungAfter = 2 * time.Second
			}
		}
		withBusyTenants(t, 4, change, func(tr *traffic, first *replica) {
			tr.draw(random, longest)
			tr.add(tr.join("r2"))
			time.Sleep(7 * time.Minute)
			tr.stop()
			pause := 30 * time.Second
			if patience == 0 && grace == 0 {
				pause = 16 * time.Second
			}
			tr.expectPauses(pause+openTime, first)
		})
	})
}

func TestBusyFleetBalancesWithPatienceOrGrace(t *testing.T) {
	for _, c := range []struct{ patience, grace, length time.Duration }{
		{fleet.DefaultPatience, 0, 3 * time.Second},
		{20 * time.Second, 0, 15 * time.Second},
		{0, 40 * time.Second, 25 * time.Second},
		{fleet.DefaultPatience, 20 * time.Second, 3 * time.Second},
	} {
		change := func(cfg *fleet.Config[*book]) {
			cfg.Patience = c.patience
			cfg.Grace = c.grace
		}
		withBusyTenants(t, 2, configured(change), func(tr *traffic, _ *replica) {
			for _, tenant := range tr.names {
				tr.every(time.Second, tenant, c.length)
			}
			tr.add(tr.join("r2"))
			time.Sleep(oneAttempt + c.grace + 4*c.patience)
			if tr.loads()["r2"] != 1 {
				tr.Errorf("with %+v, the loads are %v", c, tr.loads())
			}
		})
	}
}

func warmTakes(d time.Duration) func(*fleet.Config[*book]) {
	return func(c *fleet.Config[*book]) {
		c.Warm = func(ctx context.Context, _ string) error { return finish(ctx, d) }
	}
}

func withPatience(c *fleet.Config[*book]) { c.Patience = fleet.DefaultPatience }

func TestPauseLeavesPatienceForCloseAndOpen(t *testing.T) {
	twoAtOnce := func(c *fleet.Config[*book]) { c.MaxClosing = 2 }
	for name, c := range map[string]struct {
		tenants, moved int
		openTime       time.Duration
		change         func(*world)
	}{
		"slow Open":          {2, 0, 3 * time.Second, configured(withPatience, warmTakes(0))},
		"slow Close":         {2, 0, 0, configured(withPatience, closeTakes(3*time.Second))},
		"few turns to close": {12, 6, 0, configured(withPatience, twoAtOnce, closeTakes(900*time.Millisecond))},
	} {
		t.Run(name, func(t *testing.T) {
			withBusyTenants(t, c.tenants, c.change, func(tr *traffic, first *replica) {
				tr.slowDownOpen(c.openTime)
				for _, tenant := range tr.names { // The replica learns how long Close and Open take.
					first.breakTenant(tenant)
					time.Sleep(5 * time.Second)
				}
				time.Sleep(2 * fleet.DefaultQuiet)
				for _, tenant := range tr.names {
					tr.every(300*time.Millisecond, tenant, 3*time.Second)
				}
				tr.add(tr.join("r2"))
				time.Sleep(oneAttempt)
				if moved := tr.loads()["r2"]; moved != c.moved {
					tr.Errorf("%d tenants have moved, want %d", moved, c.moved)
				}
			})
		})
	}
}

func TestSlowWarmLeavesTimeForAPause(t *testing.T) {
	withBusyTenants(t, 2, configured(warmTakes(25*time.Second)), func(tr *traffic, _ *replica) {
		for _, tenant := range tr.names {
			tr.every(500*time.Millisecond, tenant, 10*time.Second)
		}
		tr.add(tr.join("r2"))
		time.Sleep(oneAttempt + 25*time.Second)
		tr.spread(2)
	})
}

func TestIdleFleetBalancesWithAnyPatience(t *testing.T) {
	withBusyTenants(t, 4, configured(func(c *fleet.Config[*book]) { c.Patience = time.Hour }), func(tr *traffic, _ *replica) {
		tr.join("r2")
		time.Sleep(oneAttempt)
		tr.spread(2)
	})
}

// A call from Run waits only for 5 s.
func TestPauseFailsNoCallFromRun(t *testing.T) {
	var calling atomic.Bool
	callOthers := func(c *fleet.Config[*book]) {
		c.Run = func(ctx context.Context, b *book) error {
			for i := 0; finish(ctx, time.Second) == nil; i++ {
				if callee := b.at.names[i%4]; calling.Load() && callee != b.tenant {
					if err := b.at.follow(func(r *replica) error { return r.Do(ctx, callee, noWork) }); err != nil && ctx.Err() == nil {
						t.Errorf("the call of %s to %s has failed: %v", b.tenant, callee, err)
					}
				}
			}
			return nil
		}
	}
	withBusyTenants(t, 4, configured(callOthers), func(tr *traffic, _ *replica) {
		calling.Store(true)
		defer calling.Store(false)
		for _, tenant := range tr.names {
			tr.every(500*time.Millisecond, tenant, 10*time.Second)
		}
		tr.add(tr.join("r2"))
		time.Sleep(oneAttempt)
		tr.spread(2)
	})
}

// Each hold is in vain: either a long write begins with it, or the target gives up during Close.
func TestTenantThatCannotMoveIsRarelyHeld(t *testing.T) {
	for _, slowClose := range []bool{false, true} {
		change := func(c *fleet.Config[*book]) {
			c.Affinity = true
			if slowClose {
				c.TTL = 3 * time.Second // The target waits for 23 s.
				closeTakes(4500 * time.Millisecond)(c)
			}
		}
		withBusyTenants(t, 1, configured(change), func(tr *traffic, first *replica) {
			tenant, next := tr.names[0], tr.add(tr.join("r2"))
			tr.entries = tr.entries[1:]
			tr.every(200*time.Millisecond, tenant, 0)
			if slowClose {
				tr.every(time.Second, tenant, 15*time.Second)
			} else {
				tr.every(time.Second, tenant, 3*time.Second)
				tr.spoilHolds(first, tenant)
			}
			time.Sleep(6 * time.Minute)
			if tr.ownerOf(tenant) != first || len(tr.waits[tenant]) == 0 || len(next.Status().DelayedMoves) == 0 {
				tr.Errorf("the loads are %v, %d requests have waited, and the status has %v", tr.loads(), len(tr.waits[tenant]), next.Status().DelayedMoves)
			}
			tr.stop()
			if slowClose {
				tr.heldLimit += 2 * 4500 * time.Millisecond
			}
			tr.expectPauses(21*time.Second, first)
		})
	}
}

// spoilHolds sends a write of 17 s shortly before each hold of a move for affinity.
func (tr *traffic) spoilHolds(owner *replica, tenant string) {
	tr.running.Go(func() {
		for ticket := uint64(0); tr.ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			moves, _ := tr.store.List(tr.Context(), tenure.Listing{Prefix: "books/move/"})
			if len(moves.Views) > 0 && moves.Views[0].Record.Held && moves.Views[0].Record.Epoch != ticket {
				ticket = moves.Views[0].Record.Epoch
				tr.running.Go(func() {
					time.Sleep(4 * time.Second)
					tr.must(owner.use(tenant, func(ctx context.Context, _ *book) error { return finish(ctx, 17*time.Second) }))
				})
			}
		}
	})
}

// The limit admits 12 requests per second of one tenant, so a pause of 10 s would leave a queue of 8 s.
func TestBalanceFailsNoRequestAtMaxRunning(t *testing.T) {
	withBusyTenants(t, 2, configured(func(c *fleet.Config[*book]) { c.MaxRunning = 8 }), func(tr *traffic, _ *replica) {
		for _, tenant := range tr.names {
			tr.every(5*time.Second, tenant, 10*time.Second)
			tr.every(100*time.Millisecond, tenant, 300*time.Millisecond)
		}
		tr.add(tr.join("r2"))
		time.Sleep(oneAttempt)
	})
}

func TestBusyTenantFollowsItsRequests(t *testing.T) {
	withBusyTenants(t, 1, configured(withAffinity), func(tr *traffic, _ *replica) {
		next := tr.add(tr.join("r2"))
		tr.entries = tr.entries[1:]
		tr.every(200*time.Millisecond, tr.names[0], 3*time.Second)
		time.Sleep(3 * time.Minute)
		if tr.ownerOf(tr.names[0]) != next {
			tr.Errorf("the loads are %v", tr.loads())
		}
	})
}

// A move that cannot happen must not make its target load the tenant again and again.
func TestAffinityProposesNoMoveThatMustFail(t *testing.T) {
	for kind, ctx := range map[string]context.Context{"request": t.Context(), "job": fleet.Background(t.Context())} {
		var warms atomic.Int32
		change := func(c *fleet.Config[*book]) {
			c.Affinity = true
			c.Warm = func(context.Context, string) error { warms.Add(1); return nil }
		}
		withBusyTenants(t, 1, configured(change), func(tr *traffic, first *replica) {
			tr.running.Go(func() {
				for ; tr.ctx.Err() == nil; time.Sleep(2 * time.Second) {
					tr.running.Go(func() {
						_ = first.Do(context.WithoutCancel(ctx), tr.names[0], func(ctx context.Context, _ *book) error { return finish(ctx, 20*time.Second) })
					})
				}
			})
			time.Sleep(time.Minute)
			tr.add(tr.join("r2"))
			tr.entries = tr.entries[1:]
			tr.every(200*time.Millisecond, tr.names[0], 0)
			time.Sleep(3 * time.Minute)
			if want := map[string]int32{"request": 0, "job": 1}[kind]; warms.Load() != want {
				tr.Errorf("with a long %s, Warm was called %d times, want %d", kind, warms.Load(), want)
			}
		})
	}
}

// Each hold needs 20 of the 50 places, so the room fills if all tenants are held together.
func TestTenantsTakeTurnsInASmallRoom(t *testing.T) {
	withBusyTenants(t, 12, asIs, func(tr *traffic, first *replica) {
		first.ShrinkRoom(50)
		for _, tenant := range tr.names {
			tr.every(400*time.Millisecond, tenant, 8*time.Second)
		}
		tr.add(tr.join("r2"))
		for began := time.Now(); tr.loads()["r2"] < 6 && time.Since(began) < 10*time.Minute; {
			time.Sleep(time.Second)
		}
		time.Sleep(time.Second)
		tr.spread(2)
		if holds := first.Holds(); holds > 0 {
			tr.Errorf("%d holds remain, and let requests overfill the room", holds)
		}
	})
}

func TestBurstLiftsAHold(t *testing.T) {
	withBusyTenants(t, 2, asIs, func(tr *traffic, first *replica) {
		first.ShrinkRoom(50)
		for _, tenant := range tr.names {
			tr.every(time.Second, tenant, 8*time.Second)
		}
		tr.add(tr.join("r2"))
		for began := time.Now(); first.Waiting() == 0; time.Sleep(10 * time.Millisecond) {
			if time.Since(began) > oneAttempt {
				tr.Fatal("no tenant was held")
			}
		}
		for i := range 400 {
			tr.running.Go(func() { tr.write(tr.names[i%2], time.Millisecond) })
		}
		time.Sleep(time.Second)
		if waiting := first.Waiting(); waiting > 0 {
			tr.Errorf("%d requests still wait", waiting)
		}
	})
}

func TestStatusSaysWhyAMoveWaits(t *testing.T) {
	for cause, c := range map[string]struct{ interval, length time.Duration }{
		"long requests": {time.Second, 18 * time.Second},
		"waiting room":  {250 * time.Millisecond, 8 * time.Second},
	} {
		withBusyTenants(t, 2, asIs, func(tr *traffic, first *replica) {
			first.ShrinkRoom(20)
			for _, tenant := range tr.names {
				tr.every(c.interval, tenant, c.length)
			}
			next := tr.add(tr.join("r2"))
			time.Sleep(fleet.DefaultQuiet + 55*time.Second)
			if delayed := next.Status().DelayedMoves; len(delayed) > 0 {
				tr.Errorf("within a minute, the status has %v", delayed)
			}
			time.Sleep(20 * time.Second)
			for range 8 { // This lies between two attempts. Each attempt first waits for requests.
				s := next.Status()
				if len(s.DelayedMoves) == 0 || len(s.Problems) > 0 {
					tr.Fatalf("the status has the delayed moves %v, and the problems %v", s.DelayedMoves, s.Problems)
				}
				if m := s.DelayedMoves[0]; m.From != "r1" || time.Since(m.Since) < time.Minute || !strings.Contains(m.Cause, cause) {
					tr.Fatalf("the status has %v, want the cause %q", m, cause)
				}
				time.Sleep(10 * time.Second)
			}
			tr.stop()
			tr.expectPauses(16*time.Second, first)
			time.Sleep(4 * time.Minute)
			tr.spread(2)
			if delayed := next.Status().DelayedMoves; len(delayed) > 0 {
				tr.Errorf("after the move, the status has %v", delayed)
			}
		})
	}
}

// runJobs runs jobs of 40 s with breaks of 10 s, and returns how many were cancelled.
func (tr *traffic) runJobs(tenant string) (cancelled int) {
	for ; tr.ctx.Err() == nil; time.Sleep(10 * time.Second) {
		job := func(ctx context.Context, _ *book) error { return finish(ctx, 40*time.Second) }
		if tr.entries[0].follow(func(r *replica) error { return r.Do(fleet.Background(tr.Context()), tenant, job) }) != nil {
			cancelled++
		}
	}
	return cancelled
}

func TestBalancePrefersTenantsWithoutJobs(t *testing.T) {
	withBusyTenants(t, 20, asIs, func(tr *traffic, _ *replica) {
		for i := 0; i < len(tr.names); i += 2 {
			tr.running.Go(func() {
				time.Sleep(time.Duration(i) * 5 * time.Second / 2)
				if cancelled := tr.runJobs(tr.names[i]); cancelled > 0 {
					tr.Errorf("%d jobs of %s were cancelled", cancelled, tr.names[i])
				}
			})
		}
		tr.join("r2")
		time.Sleep(oneAttempt)
		tr.spread(2)
	})
}

func TestFleetOfJobsBalances(t *testing.T) {
	for _, grace := range []time.Duration{0, 80 * time.Second} {
		withBusyTenants(t, 6, configured(func(c *fleet.Config[*book]) { c.Grace = grace }), func(tr *traffic, _ *replica) {
			for _, tenant := range tr.names {
				tr.running.Go(func() {
					if cancelled := tr.runJobs(tenant); grace > 0 && cancelled > 0 {
						tr.Errorf("%d jobs of %s were cancelled", cancelled, tenant)
					}
				})
			}
			tr.join("r2")
			time.Sleep(oneAttempt + grace)
			tr.spread(2)
		})
	}
}
