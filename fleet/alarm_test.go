package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/keyspace"
	"example.com/tenure/internal/fleet/state"
)

// An agenda is the tenants' stored schedules. Like a real store, it rejects a former owner.
type agenda struct {
	mu      sync.Mutex
	seal    map[string]uint64
	pending map[string][]time.Time
	ran     map[string][]firing
	reads   int
	// before, if set, runs before each Alarm, which fails with its error.
	before func(*book) error
}

type firing struct{ due, at time.Time }

func (a *agenda) configure(c *fleet.Config[*book]) {
	open := c.Open
	c.Open = func(ctx context.Context, tenant string, lease *holder.Lease) (*book, error) {
		a.mu.Lock()
		a.seal[tenant] = max(a.seal[tenant], lease.Epoch())
		a.mu.Unlock()
		return open(ctx, tenant, lease)
	}
	c.NextAlarm = func(_ context.Context, b *book) (next time.Time, err error) {
		err = a.change(b, func(pending []time.Time) []time.Time {
			a.reads++
			if len(pending) > 0 {
				next = slices.MinFunc(pending, time.Time.Compare)
			}
			return pending
		})
		return next, err
	}
	c.Alarm = a.alarm
	c.Erase = func(_ context.Context, tenant string, lease *holder.Lease) error {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.seal[tenant], a.pending[tenant] = lease.Epoch(), nil
		return nil
	}
}

func (a *agenda) change(b *book, update func([]time.Time) []time.Time) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.seal[b.tenant] > b.lease.Epoch() {
		return fleet.ErrBroken
	}
	a.pending[b.tenant] = update(a.pending[b.tenant])
	return nil
}

// alarm does the earliest work without checking its time, so that an early call shows.
func (a *agenda) alarm(_ context.Context, b *book) error {
	if a.before != nil {
		if err := a.before(b); err != nil {
			return err
		}
	}
	return a.change(b, func(pending []time.Time) []time.Time {
		slices.SortFunc(pending, time.Time.Compare)
		if len(pending) > 0 {
			a.ran[b.tenant] = append(a.ran[b.tenant], firing{pending[0], time.Now()})
			return pending[1:]
		}
		return nil
	})
}

func (a *agenda) firings(tenant string) []firing {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.ran[tenant])
}

// expect checks that n pieces of work have run, none early and none delayed by more than late.
func (a *agenda) set(r *replica, tenant string, delays ...time.Duration) error {
	return r.use(tenant, func(_ context.Context, b *book) error {
		return a.change(b, func([]time.Time) (times []time.Time) {
			for _, d := range delays {
				times = append(times, time.Now().Add(d))
			}
			return times
		})
	})
}

// expect checks that n pieces of work have run, none early and none more than late after its time.
func (a *agenda) expect(w *world, tenant string, n int, late time.Duration) {
	w.Helper()
	firings := a.firings(tenant)
	if len(firings) != n {
		w.Errorf("%s: %d alarms ran, want %d", tenant, len(firings), n)
	}
	for _, f := range firings {
		if d := f.at.Sub(f.due); d < 0 || d > late {
			w.Errorf("%s: an alarm ran %v after its time, want 0 to %v", tenant, d, late)
		}
	}
}

func (w *world) expectHints(n int) {
	w.Helper()
	if got := w.records("alarm/"); got != n {
		w.Errorf("%d hints, want %d", got, n)
	}
}

func (w *world) ownerOf(tenant string) *replica {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.open[tenant].at
}

const (
	alarmIdle = 5 * time.Second
	promptly  = 100 * time.Millisecond
)

// withAlarms runs a test on three on-demand replicas.
func withAlarms(t *testing.T, test func(w *world, all []*replica, a *agenda), changes ...func(*fleet.Config[*book])) {
	t.Helper()
	a := &agenda{seal: map[string]uint64{}, pending: map[string][]time.Time{}, ran: map[string][]firing{}}
	configure := onDemand(fleet.Demand{Idle: alarmIdle}, append([]func(*fleet.Config[*book]){a.configure}, changes...)...)
	inWorld(t, 3, 0, configure, func(w *world, all []*replica) { test(w, all, a) })
}

func TestAlarmAwakeAndAsleep(t *testing.T) {
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		longest := strings.Repeat("ü/", 100)[:252]
		for !state.IsTenant(longest) {
			longest = longest[3:]
		}
		for _, tenant := range []string{"ann", longest} {
			w.must(a.set(all[0], tenant, -time.Millisecond, time.Second+time.Microsecond, time.Minute, 5*time.Minute))
		}
		time.Sleep(30 * time.Second)
		w.expectHints(2)
		if w.records("t/") != 0 {
			w.Error("a pending alarm keeps its tenant awake")
		}
		time.Sleep(5 * time.Minute)
		a.expect(w, "ann", 4, promptly)
		a.expect(w, longest, 4, promptly)
		w.expectHints(0)
		if w.records("t/") != 0 {
			w.Error("a tenant stays awake after its alarm")
		}
	})
}

// reportNow makes NextAlarm report due work as time.Now(), which is not a whole millisecond.
func reportNow(c *fleet.Config[*book]) {
	stored := c.NextAlarm
	c.NextAlarm = func(ctx context.Context, b *book) (time.Time, error) {
		time.Sleep(time.Microsecond)
		next, err := stored(ctx, b)
		if !next.IsZero() && next.Before(time.Now()) {
			next = time.Now()
		}
		return next, err
	}
}

func TestAlarmReportedAsNowRuns(t *testing.T) {
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		w.must(a.set(all[0], "ann", time.Second, 10*time.Second)) // awake, and then asleep
		time.Sleep(11 * time.Second)
		a.expect(w, "ann", 2, promptly)
	}, reportNow)
}

func TestAlarmReportedAsNowBacksOff(t *testing.T) {
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		var calls atomic.Int32
		a.before = func(*book) error {
			calls.Add(1)
			return errors.New("the mail server is down")
		}
		w.must(a.set(all[0], "ann", time.Second))
		for range 100 {
			time.Sleep(100 * time.Millisecond)
			all[0].expect("ann", 200)
		}
		time.Sleep(time.Minute) // asleep
		// The pauses double from 1 s, up to 8 s after a request.
		if n := calls.Load(); n != 11 {
			w.Errorf("Alarm was called %d times in 70 s, want 11", n)
		}
	}, reportNow)
}

func TestAlarmOfListedTenant(t *testing.T) {
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		w.must(a.set(all[0], "ann", time.Second, time.Minute))
		time.Sleep(2 * time.Second)
		w.expectHints(0)
		w.ownerOf("ann").leave()
		time.Sleep(time.Minute)
		a.expect(w, "ann", 2, promptly)
	}, func(c *fleet.Config[*book]) { c.Tenants = fleet.Fixed("ann") })
}

// hintWrites intercepts the writes of hints.
type hintWrites struct {
	fleet.Cluster
	refuse *atomic.Bool
	count  *atomic.Int64
}

func (h hintWrites) Acquire(ctx context.Context, req tenure.AcquireRequest) []tenure.Result {
	if req.Owner == "books" && strings.HasPrefix(req.Asks[0].Key, "books/alarm/") {
		h.count.Add(1)
		if h.refuse.Load() {
			return []tenure.Result{{Err: &tenure.UnavailableError{Reason: "refused by the test"}}}
		}
	}
	return h.Cluster.Acquire(ctx, req)
}

func newHintWrites() hintWrites {
	return hintWrites{refuse: new(atomic.Bool), count: new(atomic.Int64)}
}

func (h hintWrites) configure(c *fleet.Config[*book]) { h.Cluster = c.Cluster; c.Cluster = h }

func TestPostponingAnAlarmCostsNoCommit(t *testing.T) {
	writes := newHintWrites()
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		for range 1000 {
			w.must(a.set(all[0], "ann", time.Minute))
			time.Sleep(10 * time.Millisecond)
		}
		if n := writes.count.Load(); n != 1 {
			w.Errorf("%d hints were written, want 1", n)
		}
		time.Sleep(2 * alarmIdle)
		w.expectHints(1)
		opened := w.count()
		time.Sleep(time.Minute)
		a.expect(w, "ann", 1, promptly)
		if w.count() != opened+1 {
			w.Errorf("%d wakes, want 1", w.count()-opened)
		}

		for delay := range time.Duration(20) { // each is earlier than the one before
			w.must(a.set(all[0], "ann", time.Hour-delay*time.Minute))
		}
		time.Sleep(2 * time.Second)
		w.expectHints(1)
		w.must(a.set(all[0], "ann"))
		time.Sleep(2 * alarmIdle)
		w.expectHints(0)
	}, writes.configure)
}

func TestAlarmSurvivesACrashAfterTheResponse(t *testing.T) {
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		a.before = func(b *book) error { // a dead process runs nothing
			b.at.link.mu.Lock()
			defer b.at.link.mu.Unlock()
			if b.at.link.cut.Err() != nil {
				return errors.New("killed")
			}
			return nil
		}
		w.must(all[0].use("ann", noWork))
		time.Sleep(2 * time.Second)
		w.must(a.set(all[0], "ann", time.Second))
		w.ownerOf("ann").kill()
		time.Sleep(time.Minute)
		a.expect(w, "ann", 1, 2*holder.DefaultTTL)
	})
}

func TestNoResponseWithoutAHint(t *testing.T) {
	writes := newHintWrites()
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		writes.refuse.Store(true)
		var unavailable *tenure.UnavailableError
		if err := a.set(all[0], "ann", 5*time.Minute); !errors.As(err, &unavailable) || !unavailable.MaybeApplied {
			w.Errorf("got %v, want an unknown outcome", err)
		}
		all[0].expect("ann", 503) // a read could reveal the work
		failed := errors.New("the work exists already")
		if err := all[0].use("ann", func(context.Context, *book) error { return failed }); errors.Is(err, failed) {
			w.Error("an error of the work was revealed")
		}
		time.Sleep(time.Minute)
		w.expectHints(0)

		writes.refuse.Store(false)
		all[0].expect("ann", 200) // the next tenure writes the hint
		time.Sleep(5 * time.Minute)
		a.expect(w, "ann", 1, promptly)
	}, writes.configure)
}

// The first owner reads an empty schedule and pauses. It must not remove its successor's hint.
func TestPausedOwnerKeepsLaterHints(t *testing.T) {
	var pausing atomic.Bool
	var resume chan struct{}
	pauseAfterReading := func(c *fleet.Config[*book]) {
		next := c.NextAlarm
		c.NextAlarm = func(ctx context.Context, b *book) (time.Time, error) {
			at, err := next(ctx, b)
			if pausing.CompareAndSwap(true, false) {
				b.at.link.set(false)
				<-resume
			}
			return at, err
		}
	}
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		w.must(a.set(all[0], "ann", time.Hour))
		time.Sleep(2 * time.Second)
		w.must(a.set(all[0], "ann"))
		paused := w.ownerOf("ann")
		other := all[(slices.Index(all, paused)+1)%3]
		w.hangs, resume = true, make(chan struct{})
		pausing.Store(true) // in the correction before the tenant sleeps
		time.Sleep(alarmIdle + 2*holder.DefaultTTL)
		w.must(a.set(other, "ann", 5*time.Minute))
		paused.link.set(true)
		time.Sleep(2 * alarmIdle)
		close(resume)
		time.Sleep(6 * time.Minute)
		a.expect(w, "ann", 1, promptly)
		w.expectHints(0)
	}, pauseAfterReading)
}

func TestHintStaysUntilItsRemovalIsDurable(t *testing.T) {
	var failing atomic.Bool
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		w.must(a.set(all[0], "ann", time.Hour))
		failing.Store(true)
		if err := a.set(all[0], "ann"); err == nil {
			w.Fatal("the cancellation was acknowledged")
		}
		time.Sleep(time.Minute)
		w.expectHints(1)
	}, func(c *fleet.Config[*book]) {
		c.Sync = func(*book, context.Context) error {
			if failing.Load() {
				return errors.New("the store is down")
			}
			return nil
		}
	})
}

func TestConcurrentRequestsShareNextAlarm(t *testing.T) {
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		w.must(all[0].use("ann", noWork))
		var requests sync.WaitGroup
		for range 1000 {
			requests.Go(func() { all[0].expect("ann", 200) })
		}
		requests.Wait()
		a.mu.Lock()
		if a.reads > 5 {
			w.Errorf("%d calls of NextAlarm, want at most 5", a.reads)
		}
		a.mu.Unlock()
	}, func(c *fleet.Config[*book]) {
		next := c.NextAlarm
		c.NextAlarm = func(ctx context.Context, b *book) (time.Time, error) {
			time.Sleep(30 * time.Millisecond)
			return next(ctx, b)
		}
	})
}

func TestFailingAlarmBacksOffAndIsNeverDropped(t *testing.T) {
	for name, fail := range map[string]func() error{
		"error": func() error { return errors.New("the mail server is down") },
		"panic": func() error { panic("no address") },
	} {
		t.Run(name, func(t *testing.T) {
			var attempts atomic.Int64
			var repaired atomic.Bool
			withAlarms(t, func(w *world, all []*replica, a *agenda) {
				w.must(a.set(all[0], "ann", time.Minute))
				time.Sleep(time.Minute + 1500*time.Millisecond)
				if n := attempts.Load(); n != 2 {
					w.Errorf("%d attempts in 1.5 s, want 2", n)
				}
				wait, want := 8*time.Minute, int64(9)
				if name == "error" && !testing.Short() {
					wait, want = 3*time.Hour, 14 // 13 attempts in the first 68 minutes, and then one per hour
				}
				time.Sleep(wait)
				if attempts.Load() != want {
					w.Errorf("%d attempts in %v, want %d", attempts.Load(), wait, want)
				}
				w.expectAlarmProblem(all[0], true)
				repaired.Store(true)
				time.Sleep(9 * time.Minute)
				a.expect(w, "ann", 1, 4*time.Hour)
				w.expectHints(0)
				w.expectAlarmProblem(all[0], false)
			}, func(c *fleet.Config[*book]) {
				alarm := c.Alarm
				c.TTL = time.Minute // fewer renewals to simulate
				c.Alarm = func(ctx context.Context, b *book) error {
					if repaired.Load() {
						return alarm(ctx, b)
					}
					attempts.Add(1)
					return fail()
				}
			})
		})
	}
}

func (w *world) expectAlarmProblem(r *replica, want bool) {
	w.Helper()
	problems := r.Status().Problems
	if slices.ContainsFunc(problems, func(p fleet.Problem) bool { return p.Kind == "alarm" }) != want {
		w.Errorf("problems: %+v; want one of kind alarm: %v", problems, want)
	}
}

func TestOverdueAlarmRunsOnceItsTenantOpens(t *testing.T) {
	var down atomic.Bool
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		w.must(a.set(all[0], "ann", time.Minute))
		down.Store(true)
		time.Sleep(6 * time.Minute) // the next wake is minutes away
		down.Store(false)
		all[0].expect("ann", 200)
		time.Sleep(time.Second)
		a.expect(w, "ann", 1, 6*time.Minute)
	}, func(c *fleet.Config[*book]) {
		c.Tenants = fleet.OnDemand(fleet.Demand{Idle: alarmIdle, Exists: func(context.Context, string) (bool, error) { return !down.Load(), nil }})
	})
}

func TestAlarmsAfterAnOutageAndARestore(t *testing.T) {
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		w.must(a.set(all[0], "ann", time.Hour))
		for _, r := range all {
			r.leave()
		}
		w.must(keyspace.Each(w.Context(), w.store, "books/alarm/", func(v tenure.View) { // a restore frees every key
			ending := tenure.Ending{Key: v.Record.Key, Epoch: v.Record.Epoch}
			w.must(w.store.Release(w.Context(), tenure.ReleaseRequest{Owner: v.Record.Owner, Endings: []tenure.Ending{ending}})[0].Err)
		}))
		time.Sleep(24 * time.Hour)
		w.join("r4")
		time.Sleep(time.Minute)
		a.expect(w, "ann", 1, 23*time.Hour+2*time.Second)
		w.expectHints(0)
	})
}

func TestAlarmsDueTogetherQueueBehindRequests(t *testing.T) {
	skipIfShort(t)
	const sleepers, active = 1200, 20
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		midnight := time.Now().Add(2 * time.Minute)
		for i := range sleepers {
			a.pending[fmt.Sprint("sleeper", i)] = []time.Time{midnight}
		}
		w.must(fleet.RebuildAlarms(w.Context(), w.store, "books", tenantNames(slices.Collect(maps.Keys(a.pending))...)))
		time.Sleep(time.Until(midnight) - 2*time.Second)
		w.expectHints(sleepers)

		w.mu.Lock()
		w.openTime = 200 * time.Millisecond
		w.mu.Unlock()
		opened := w.count()
		stop := repeat(active, func(i int) { all[i%3].expect(fmt.Sprint("active", i), 200); time.Sleep(2 * time.Second) })
		time.Sleep(20 * time.Second)
		stop()
		for i := range sleepers {
			a.expect(w, fmt.Sprint("sleeper", i), 1, 15*time.Second)
		}
		if got := w.count() - opened; got != sleepers+active {
			w.Errorf("%d tenants were opened, want %d: an active one was evicted, or a sleeper woke twice", got, sleepers+active)
		}
	}, func(c *fleet.Config[*book]) { c.Tenants = fleet.OnDemand(fleet.Demand{Idle: alarmIdle, MaxOpen: 50}) })
}

func tenantNames(names ...string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for _, name := range names {
			if !yield(name, nil) {
				return
			}
		}
	}
}

func TestDeleteRemovesAlarms(t *testing.T) {
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		w.must(a.set(all[0], "asleep", 2*time.Minute))
		time.Sleep(2 * alarmIdle)
		w.must(a.set(all[0], "awake", 2*time.Minute))
		for _, r := range all {
			r.delay(200*time.Millisecond, 0)
		}
		w.must(a.set(all[0], "unseen", 2*time.Minute)) // the watch has not reported its hint yet
		for _, tenant := range []string{"unseen", "awake", "asleep"} {
			w.must(all[0].follow(func(at *replica) error { return at.Delete(w.Context(), tenant) }))
		}
		w.expectHints(0)
		opened := w.count()
		time.Sleep(3 * time.Minute)
		if w.count() != opened {
			w.Error("a deleted tenant was woken")
		}
	})
}

func TestHintOfAnUnknownTenant(t *testing.T) {
	exists := func(_ context.Context, tenant string) (bool, error) { return tenant != "refused", nil }
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		w.must(fleet.RebuildAlarms(w.Context(), w.store, "books", tenantNames("absent", "refused")))
		time.Sleep(time.Minute)
		w.expectHints(1) // Exists may be wrong, so only Open and Delete remove a hint
		w.expectAlarmProblem(all[0], true)
		w.must(all[0].follow(func(at *replica) error { return at.Delete(w.Context(), "refused") }))
		time.Sleep(time.Minute)
		w.expectHints(0)
		w.expectAlarmProblem(all[0], false)
	}, beforeOpen(func(string, string) error { return fleet.ErrNoTenant }),
		func(c *fleet.Config[*book]) { c.Tenants = fleet.OnDemand(fleet.Demand{Exists: exists}) })
}

func TestReplicaWithoutAlarmLeavesHints(t *testing.T) {
	var old atomic.Bool
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		w.must(a.set(all[0], "ann", time.Minute))
		old.Store(true)
		rolledBack := w.join("old")
		for _, r := range all {
			r.leave()
		}
		rolledBack.expect("ann", 200)
		if err := fleet.RebuildAlarms(w.Context(), w.store, "books", tenantNames("ann")); !errors.Is(err, errors.ErrUnsupported) {
			w.Errorf("RebuildAlarms without Alarm: %v", err)
		}
		time.Sleep(10 * time.Minute)
		a.expect(w, "ann", 0, 0)
		old.Store(false)
		w.join("new")
		rolledBack.leave()
		time.Sleep(time.Minute)
		a.expect(w, "ann", 1, 10*time.Minute)
		w.expectHints(0)
	}, func(c *fleet.Config[*book]) {
		if old.Load() {
			c.Alarm, c.NextAlarm = nil, nil
		}
	})
}

func TestAlarmNeedsNextAlarm(t *testing.T) {
	_, err := fleet.Join(t.Context(), fleet.Config[*book]{Name: "books", Cluster: newWorld(t, 0).store, Alarm: noWork})
	if !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), "NextAlarm") {
		t.Errorf("got %v", err)
	}
}

// Replicas are cut off, slowed, drained and replaced while work is scheduled.
func TestAlarmsUnderRandomFaults(t *testing.T) {
	skipIfShort(t)
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		random := rand.New(rand.NewPCG(seed, 0))
		w.hangs = true
		var mu sync.Mutex
		acknowledged := map[string][]time.Time{}
		var requests sync.WaitGroup
		for step := range 600 {
			time.Sleep(time.Duration(random.IntN(400)) * time.Millisecond)
			i := random.IntN(len(all))
			switch r := all[i]; random.IntN(100) {
			case 0:
				r.link.set(false)
				time.AfterFunc(time.Duration(random.IntN(20))*time.Second, func() { r.link.set(true) })
			case 1:
				r.delay(time.Duration(random.IntN(50))*time.Millisecond, 0)
			case 2:
				requests.Go(func() { _, _ = r.drain(), r.Close(); r.kill() })
				r.link.set(true)
				all[i] = w.join(fmt.Sprint("s", step))
			default:
				tenant, due := fmt.Sprint("t", random.IntN(100)), time.Now().Add(time.Duration(random.IntN(60_000))*time.Millisecond)
				requests.Go(func() {
					ctx, cancel := context.WithTimeout(w.Context(), 10*time.Second)
					defer cancel()
					err := r.follow(func(at *replica) error {
						if ctx.Err() != nil {
							return ctx.Err()
						}
						return at.Do(ctx, tenant, func(_ context.Context, b *book) error {
							return a.change(b, func(pending []time.Time) []time.Time { return append(pending, due) })
						})
					})
					mu.Lock()
					if err == nil {
						acknowledged[tenant] = append(acknowledged[tenant], due)
					}
					mu.Unlock()
				})
			}
		}
		requests.Wait()
		time.Sleep(5 * time.Minute)
		count := 0
		for tenant, times := range acknowledged {
			firings := a.firings(tenant)
			a.expect(w, tenant, len(firings), 3*time.Minute)
			for _, due := range times {
				count++
				if !slices.ContainsFunc(firings, func(f firing) bool { return f.due.Equal(due) }) {
					w.Errorf("%s lost the alarm of %v", tenant, due)
				}
			}
		}
		if count < 200 {
			w.Errorf("only %d alarms were acknowledged", count)
		}
	})
}

// An owner whose clock has stopped still takes itself for the owner when it sees a successor's hint.
func TestOwnerKeepsHintsOfHigherEpochs(t *testing.T) {
	withAlarms(t, func(w *world, all []*replica, a *agenda) {
		var epoch uint64
		w.must(all[0].use("ann", func(_ context.Context, b *book) error { epoch = b.lease.Epoch(); return nil }))
		due := time.Now().Add(time.Minute)
		w.must(keyspace.Mark(w.Context(), w.store, "books", fmt.Sprintf("books/alarm/%d/%d-1/ann", due.UnixMilli()+1, epoch+1)))
		time.Sleep(2 * alarmIdle) // it reads an empty schedule, and goes to sleep
		a.mu.Lock()
		a.pending["ann"] = []time.Time{due}
		a.mu.Unlock()
		time.Sleep(time.Minute)
		a.expect(w, "ann", 1, promptly)
	})
}
