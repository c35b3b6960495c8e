package lock_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/lock"
)

const (
	longestJob = 2 * time.Second
	// handOverTime is how long a slot may be unused while a caller waits for it. It covers a
	// request for each slot, and one pause before a retry.
	handOverTime = 500 * time.Millisecond
	// noticeTime is how long the cluster keeps the requests of a process that it cannot reach.
	noticeTime = 6 * time.Second
	// recoveryTime is how long a crash can block a slot, and how long a process needs after a partition.
	recoveryTime = noticeTime + ttl + handOverTime
	// longestPause is how long a vanished process can block a slot above 0 that it did not hold.
	longestPause = 3 * time.Second
)

// forSeeds runs a test in virtual time for each seed, and reports whether no seed was filtered out.
func forSeeds(t *testing.T, test func(t *testing.T, seed int, random *rand.Rand)) (all bool) {
	seeds := longtest.Draws(10, 5)
	switch {
	case testing.Short():
		seeds = 4
	case longtest.Enabled():
		seeds = 200
	}
	runs := 0
	for seed := range seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			defer func() {
				if t.Failed() {
					t.Logf("replay: LONG_TESTS=1 go test ./lock -count 20 -run '^%s$'", t.Name())
				}
			}()
			synctest.Test(t, func(t *testing.T) { test(t, seed, rand.New(rand.NewPCG(uint64(seed), 0))) })
			runs++
		})
	}
	return runs == seeds
}

// between returns a random duration from least to most.
func between(random *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(random.Int64N(int64(most-least)+1))
}

// TestLimitProperties runs processes with random limits, callers and faults. It checks that no more
// callers hold the key than the limit allows, that no caller waits for an unused slot or starves, and
// that simultaneous calls of TryLock get every slot afterwards.
func TestLimitProperties(t *testing.T) {
	var total outcomes
	all := forSeeds(t, func(t *testing.T, seed int, random *rand.Rand) { simulate(t, seed, random, &total) })
	if all && min(total.waited, total.refused, total.cancelled, total.lost, total.full) == 0 {
		t.Errorf("inconclusive: %+v", total)
	}
}

// outcomes counts the cases that the test must reach.
type outcomes struct{ waited, refused, cancelled, lost, full int }

// A simulation is the processes that share the key "k", and what their callers are doing.
type simulation struct {
	*testing.T
	store   *holdertest.Store
	callers sync.WaitGroup

	mu        sync.Mutex
	seen      *outcomes
	calls     map[*call]bool
	mostCalls int
	lastUsed  map[string]time.Time // by slot
	calmSince time.Time            // when the last fault has had its effect
}

// A call waits for the lock, or holds it if locked is set.
type call struct {
	limit  int
	since  time.Time
	locked context.Context
}

// A simulatedProcess has its own holder and connection.
type simulatedProcess struct {
	holder *holder.Holder
	link   *link
	stop   context.CancelFunc
}

func simulate(t *testing.T, seed int, random *rand.Rand, seen *outcomes) {
	s := &simulation{T: t, store: holdertest.NewStore(nil), seen: seen, calls: map[*call]bool{}, lastUsed: map[string]time.Time{}}
	limits := []int{1, 2, 3, 5, 18}
	limit := limits[seed%len(limits)]
	processes := make([]*simulatedProcess, 1+random.IntN(4))
	for i := range processes {
		processes[i] = s.start(random, limit)
	}
	for range 4 {
		s.observe(15 * time.Second)
		i := random.IntN(len(processes))
		switch random.IntN(4) {
		case 0: // a crash
			s.disturb(0)
			processes[i].link.setCut(true)
			processes[i].close()
			processes[i] = s.start(random, limit)
			s.observe(recoveryTime)
		case 1: // a partition
			length := time.Duration(random.Int64N(int64(2 * ttl)))
			s.disturb(length)
			processes[i].link.setCut(true)
			s.observe(length)
			processes[i].link.setCut(false)
			s.observe(recoveryTime)
		default: // a step of a rollout
			limit = limits[random.IntN(len(limits))]
			processes[i].close()
			processes[i] = s.start(random, limit)
		}
	}
	s.observe(15 * time.Second)
	for _, p := range processes {
		p.stop()
	}
	s.callers.Wait()
	time.Sleep(handOverTime)
	s.tryTogether(processes, limit)
	for _, p := range processes {
		p.close()
	}
	time.Sleep(2 * noticeTime)
}

// start runs a process with up to twice as many callers as slots. Some callers use a plain lock,
// and some use a higher limit.
func (s *simulation) start(random *rand.Rand, limit int) *simulatedProcess {
	p := &simulatedProcess{link: newLink(s.store, time.Duration(1+random.IntN(3000))*time.Microsecond)}
	p.holder = newHolder(s.T, p.link, nil)
	ctx, stop := context.WithCancel(s.Context())
	p.stop = stop
	for range 1 + random.IntN(min(2*limit+1, 20)) {
		random := rand.New(rand.NewPCG(random.Uint64(), 0))
		limit := limit
		switch random.IntN(10) {
		case 0:
			limit = 1
		case 1, 2:
			limit += 1 + random.IntN(2)
		}
		s.callers.Go(func() {
			for ctx.Err() == nil {
				s.lockOnce(ctx, random, p, limit)
				pause(ctx, time.Duration(random.IntN(2)*random.IntN(2000))*time.Millisecond)
			}
		})
	}
	return p
}

func (p *simulatedProcess) close() {
	p.stop()
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
	defer cancel()
	_ = p.holder.Close(ctx) // fails after a crash
}

func (s *simulation) lockOnce(ctx context.Context, random *rand.Rand, p *simulatedProcess, limit int) {
	locks := lock.New(p.holder) // as Replica.Locks does, for each call
	var options []lock.Option
	if limit > 1 {
		options = append(options, lock.Limit(limit))
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	take := locks.Lock
	patience := time.Duration(random.Int64N(int64(time.Second))) >> random.IntN(10)
	kind := random.IntN(8)
	switch kind {
	case 0:
		take = locks.TryLock
	case 1:
		options = append(options, lock.WaitAtMost(patience))
	case 2:
		defer time.AfterFunc(patience, cancel).Stop()
	}
	c := &call{limit: limit, since: time.Now()}
	s.update(func() {
		s.calls[c] = true
		s.mostCalls = max(s.mostCalls, len(s.calls))
	})
	locked, unlock, err := take(ctx, "k", options...)
	defer unlock()
	defer s.update(func() { delete(s.calls, c) })
	s.update(func() {
		switch {
		case err == nil:
			s.admit(c, locked)
		case ctx.Err() != nil || kind == 1 && errors.Is(err, context.DeadlineExceeded):
			s.seen.cancelled++
		case kind <= 1 && errors.Is(err, tenure.ErrHeld):
			s.seen.refused++
		case c.since.After(s.calmSince):
			s.Errorf("without a fault: %v", err)
		}
	})
	if err != nil {
		return
	}
	pause(locked, time.Duration(random.Int64N(int64(longestJob))))
	for p.link.state().Err() != nil && locked.Err() == nil { // the job hangs in a partition
		pause(locked, handOverTime)
	}
	if locked.Err() != nil && ctx.Err() == nil {
		s.update(func() { s.seen.lost++ })
	}
}

func (s *simulation) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// admit checks a new holder against the largest limit among the holders.
func (s *simulation) admit(c *call, locked context.Context) {
	c.locked = locked
	slot := lock.Lease(locked).Key()
	if !slices.Contains(slotsOf("k", c.limit), slot) {
		s.Errorf("a caller with the limit %d holds %s", c.limit, slot)
	}
	expectTTL(s.T, s.store, locked, ttl)
	s.lastUsed[slot] = time.Now()
	holders, largest := 0, 0
	for other := range s.calls {
		if other.holds() {
			holders++
			largest = max(largest, other.limit)
		}
	}
	if holders > largest {
		s.Errorf("%d callers hold the key, and their largest limit is %d", holders, largest)
	}
	if holders == largest && largest > 1 {
		s.seen.full++
	}
	if time.Since(c.since) > handOverTime {
		s.seen.waited++
	}
}

func (c *call) holds() bool {
	if c.locked == nil {
		return false
	}
	_, err := lock.Held(c.locked)
	return err == nil
}

// disturb suspends the checks of progress during a fault of that length, and the recovery from it.
func (s *simulation) disturb(length time.Duration) {
	s.update(func() { s.calmSince = time.Now().Add(length + recoveryTime) })
}

func (s *simulation) observe(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end) && !s.Failed(); time.Sleep(handOverTime / 5) {
		s.update(s.checkProgress)
	}
}

func (s *simulation) checkProgress() {
	for c := range s.calls {
		if c.holds() {
			s.lastUsed[lock.Lease(c.locked).Key()] = time.Now()
		}
	}
	for c := range s.calls {
		waited := min(time.Since(c.since), time.Since(s.calmSince))
		if c.locked != nil || waited <= handOverTime {
			continue
		}
		for _, slot := range slotsOf("k", c.limit) {
			if time.Since(s.lastUsed[slot]) > handOverTime {
				s.Errorf("a caller with the limit %d has waited for %v, and %s is unused", c.limit, waited, slot)
			}
		}
		if waited > time.Duration(s.mostCalls)*longestJob {
			s.Errorf("a caller with the limit %d has waited for %v, among %d calls", c.limit, waited, s.mostCalls)
		}
	}
}

// tryTogether checks that no slot has leaked, and that one call too many is the only one that fails.
func (s *simulation) tryTogether(processes []*simulatedProcess, limit int) {
	for _, spread := range []int{1, len(processes)} {
		for _, calls := range []int{limit, limit + 1} {
			unlocks := make(chan func(), calls)
			var trying sync.WaitGroup
			for i := range calls {
				trying.Go(func() {
					_, unlock, err := lock.New(processes[i%spread].holder).TryLock(s.Context(), "k", lock.Limit(limit))
					if err == nil {
						unlocks <- unlock
					}
				})
			}
			trying.Wait()
			close(unlocks)
			if len(unlocks) != limit {
				s.Errorf("%d of %d calls in %d processes got one of %d slots", len(unlocks), calls, spread, limit)
			}
			for unlock := range unlocks {
				unlock()
			}
		}
	}
	if page, err := s.store.List(s.Context(), tenure.Listing{}); err != nil || slices.ContainsFunc(page.Views, isHeld) {
		s.Errorf("left behind: %+v, %v", page, err)
	}
}

// expectTTL checks the TTL of a lock, in the holder and in the cluster.
func expectTTL(t *testing.T, store *holdertest.Store, locked context.Context, want time.Duration) {
	lease := lock.Lease(locked)
	if view := store.Get(lease.Key()); lease.TTL() != want || view.Record.Epoch == lease.Epoch() && view.Record.Held && view.TTL != want {
		t.Errorf("a job starts with a TTL of %v, and of %v in the cluster, want %v", lease.TTL(), view.TTL, want)
	}
}

// A workload is callers that run jobs under the key "export" until the test ends.
type workload struct {
	*testing.T
	store   *holdertest.Store
	ctx     context.Context
	cancel  context.CancelFunc
	callers sync.WaitGroup
	holders []*holder.Holder

	mu       sync.Mutex
	lastJob  map[string]time.Time     // when each slot's last job ends
	mostIdle map[string]time.Duration // each slot's longest time between two jobs
}

func newWorkload(t *testing.T) *workload {
	w := &workload{T: t, store: holdertest.NewStore(nil), lastJob: map[string]time.Time{}, mostIdle: map[string]time.Duration{}}
	w.ctx, w.cancel = context.WithCancel(t.Context())
	return w
}

func (w *workload) stop() {
	w.cancel()
	for _, h := range w.holders {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		_ = h.Close(ctx) // fails if the link is cut
		cancel()
	}
	w.callers.Wait()
	time.Sleep(2 * noticeTime)
}

// process starts a process whose requests take one round trip.
func (w *workload) process(roundTrip time.Duration, config holder.Config) *simulatedProcess {
	p := &simulatedProcess{link: newLink(w.store, roundTrip/2)}
	config.Store = p.link
	config.Replica = "r"
	config.Clock = tenure.MonotonicClock()
	h, err := holder.New(config)
	if err != nil {
		w.Fatal(err)
	}
	p.holder = h
	w.holders = append(w.holders, h)
	return p
}

// job waits for a slot, and holds it for some time.
func (w *workload) job(p *simulatedProcess, limit int, length time.Duration) {
	locked, unlock, err := lock.New(p.holder).Lock(w.ctx, "export", lock.Limit(limit))
	defer unlock()
	if err != nil {
		if w.ctx.Err() == nil {
			w.Error(err)
		}
		return
	}
	slot := lock.Lease(locked).Key()
	w.mu.Lock()
	if last, ok := w.lastJob[slot]; ok {
		w.mostIdle[slot] = max(w.mostIdle[slot], time.Since(last))
	}
	w.lastJob[slot] = time.Now().Add(length)
	w.mu.Unlock()
	pause(locked, length)
}

// loop starts callers that each run one job after another.
func (w *workload) loop(p *simulatedProcess, callers, limit int, length time.Duration) {
	for range callers {
		w.callers.Go(func() {
			for w.ctx.Err() == nil {
				w.job(p, limit, length)
			}
		})
	}
}

// hold acquires slots in another process, and keeps them.
func (w *workload) hold(slots []string) {
	for _, r := range w.process(0, holder.Config{}).holder.AcquireMany(w.ctx, slots, holder.OneOff) {
		if r.Err != nil {
			w.Fatal(r.Err)
		}
	}
}

// A process vanishes while it waits, with one limit or with two.
func TestVanishedWaiterBlocksSlotsBriefly(t *testing.T) {
	forSeeds(t, func(t *testing.T, seed int, random *rand.Rand) {
		w := newWorkload(t)
		defer w.stop()
		limit := 4 + random.IntN(17)
		length := between(random, 300*time.Millisecond, time.Second)
		config := holder.Config{TTL: []time.Duration{ttl, time.Minute, ttl / 2}[seed%3]}
		for range 1 + random.IntN(3) {
			w.loop(w.process(between(random, time.Millisecond, 20*time.Millisecond), config), limit+2, limit, length)
		}
		time.Sleep(time.Second)
		victim := w.process(2*time.Millisecond, config)
		w.loop(victim, 2, limit, length)
		w.loop(victim, 2, limit-seed%2, length)
		time.Sleep(between(random, 100*time.Millisecond, 2*time.Second))
		victim.link.setCut(true)
		spared := slices.DeleteFunc(slotsOf("export", limit)[1:], func(slot string) bool {
			return w.store.Get(slot).Record.Owner == victim.holder.Owner()
		})
		time.Sleep(noticeTime + longestPause)
		w.mu.Lock()
		defer w.mu.Unlock()
		for _, slot := range spared {
			if idle := max(w.mostIdle[slot], time.Since(w.lastJob[slot])); idle > longestPause {
				t.Errorf("%s was unused for %v", slot, idle)
			}
		}
	})
}

// The slow process cannot renew a short grant before the fast process gets the slot. Slot 0 stays held.
func TestSlowWaiterGetsASlot(t *testing.T) {
	forSeeds(t, func(t *testing.T, _ int, random *rand.Rand) {
		w := newWorkload(t)
		defer w.stop()
		w.hold([]string{"export"})
		limit := 2 + random.IntN(3)
		w.loop(w.process(2*time.Millisecond, holder.Config{}), limit+1, limit, time.Second)
		time.Sleep(time.Second)
		slow := w.process(between(random, 1500*time.Millisecond, 4*time.Second), holder.Config{})
		for range 2 {
			locked, unlock := mustLock(w.ctx, t, lock.New(slow.holder), "export", lock.Limit(limit), lock.WaitAtMost(time.Minute))
			expectTTL(t, w.store, locked, ttl)
			unlock()
		}
	})
}

func TestWaiterStartsWithTheFullTTL(t *testing.T) {
	for _, want := range []time.Duration{tenure.MinTTL, 150 * time.Millisecond, 2 * time.Second, 2001 * time.Millisecond, 3 * time.Second, ttl, tenure.DefaultLargestTTL} {
		for _, margin := range []time.Duration{holder.NoMargin, 0, want * 8 / 10} {
			synctest.Test(t, func(t *testing.T) {
				w := newWorkload(t)
				defer w.stop()
				w.hold([]string{"export"})
				w.loop(w.process(0, holder.Config{}), 1, 2, 10*time.Millisecond)
				synctest.Wait()
				p := w.process(2*time.Millisecond, holder.Config{TTL: want, Margin: margin})
				locked, unlock := mustLock(w.ctx, t, lock.New(p.holder), "export", lock.Limit(2), lock.WaitAtMost(time.Second))
				defer unlock()
				expectTTL(t, w.store, locked, want)
			})
		}
	}
}

// The cluster would grant a short TTL, but no job may start with it.
func TestLimitRefusesATTLAboveTheLargest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorkload(t)
		defer w.stop()
		p := w.process(2*time.Millisecond, holder.Config{TTL: 2 * tenure.DefaultLargestTTL})
		defer time.AfterFunc(time.Second, w.cancel).Stop()
		if _, _, err := lock.New(p.holder).Lock(w.ctx, "export", lock.Limit(5)); !errors.Is(err, tenure.ErrInvalid) {
			t.Errorf("got %v", err)
		}
		time.Sleep(handOverTime)
		if page, err := w.store.List(w.ctx, tenure.Listing{}); err != nil || slices.ContainsFunc(page.Views, isHeld) {
			t.Errorf("left behind: %+v, %v", page, err)
		}
	})
}

// Steady calls need 40% of the slots. After a burst, they must become as fast and as cheap as before it.
func TestLimitRecoversFromABurst(t *testing.T) {
	forSeeds(t, func(t *testing.T, _ int, random *rand.Rand) {
		const length = 200 * time.Millisecond
		w := newWorkload(t)
		defer w.stop()
		limit := 17 + random.IntN(48)
		processes := make([]*simulatedProcess, 1+random.IntN(4))
		for i := range processes {
			processes[i] = w.process(between(random, time.Millisecond, 6*time.Millisecond), holder.Config{})
		}
		var running atomic.Int64
		call := func() {
			p := processes[random.IntN(len(processes))]
			running.Add(1)
			w.callers.Go(func() {
				defer running.Add(-1)
				w.job(p, limit, length)
			})
		}
		steady := func(calls int) (asks int64) {
			for _, p := range processes {
				p.link.asks.Store(0)
			}
			for range calls {
				call()
				time.Sleep(between(random, 0, 5*length/time.Duration(limit)))
			}
			for _, p := range processes {
				asks += p.link.asks.Load()
			}
			return asks
		}
		before := steady(2 * limit)
		for range 2 * limit {
			call()
		}
		steady(4 * limit)
		if after := steady(2 * limit); after > 2*before || running.Load() > int64(limit) {
			t.Errorf("Limit(%d): %d acquires before the burst, %d after it, and %d calls are running", limit, before, after, running.Load())
		}
	})
}

// Allocated bytes stand for CPU time, because they do not depend on the machine.
func TestJoiningALineIsCheapForAnyLimit(t *testing.T) {
	cost := func(waitingLimit, limit int, call func(*lock.Locks, lock.Option)) (bytes uint64) {
		synctest.Test(t, func(t *testing.T) {
			w := newWorkload(t)
			defer w.stop()
			w.hold(slotsOf("export", waitingLimit))
			p := w.process(0, holder.Config{})
			w.loop(p, 1, waitingLimit, time.Second)
			synctest.Wait()
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for range 100 {
				call(lock.New(p.holder), lock.Limit(limit))
			}
			runtime.ReadMemStats(&after)
			bytes = (after.TotalAlloc - before.TotalAlloc) / 100
		})
		return bytes
	}
	for name, call := range map[string]func(*lock.Locks, lock.Option){
		"Lock": func(locks *lock.Locks, limit lock.Option) {
			go locks.Lock(context.Background(), "export", limit)
			synctest.Wait()
		},
		"WaitAtMost": func(locks *lock.Locks, limit lock.Option) {
			_, _, _ = locks.Lock(context.Background(), "export", limit, lock.WaitAtMost(time.Millisecond))
		},
		"TryLock": func(locks *lock.Locks, limit lock.Option) {
			_, _, _ = locks.TryLock(context.Background(), "export", limit)
		},
	} {
		small := cost(2, 2, call)
		for _, limit := range []int{200, 256} {
			if large := cost(256, limit, call); large > small*3/2 {
				t.Errorf("%s allocates %d bytes with Limit(2), and %d with Limit(%d)", name, small, large, limit)
			}
		}
	}
}

// All slots stay held. A later call begins while the holder still withdraws the requests of the previous call.
func TestTimedCallSpendsMostOfItsTimeInTheQueue(t *testing.T) {
	forSeeds(t, func(t *testing.T, seed int, random *rand.Rand) {
		w := newWorkload(t)
		defer w.stop()
		limit := []int{16, 256, 7, 40}[seed%4]
		w.hold(slotsOf("export", limit))
		roundTrip := 2 * time.Millisecond << random.IntN(7)
		timeout := between(random, 12*roundTrip, 30*roundTrip)
		p := w.process(roundTrip, holder.Config{})
		for call := range 3 {
			p.link.queued.Store(0)
			time.AfterFunc(timeout/2, func() {
				if queued := p.link.queued.Load(); queued < int64(limit-1) {
					t.Errorf("call %d queues for %d of %d slots after half of %v, with round trips of %v", call, queued, limit, timeout, roundTrip)
				}
			})
			_, _, err := lock.New(p.holder).Lock(w.ctx, "export", lock.Limit(limit), lock.WaitAtMost(timeout))
			if !errors.Is(err, tenure.ErrHeld) || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("call %d: %v", call, err)
			}
			synctest.Wait()
		}
	})
}

// The lowest slots are held, which is the worst case for an ascending order. One refusal can take a quarter of the timeout.
func TestTimedCallDoesNotQueueWhileMostSlotsAreFree(t *testing.T) {
	forSeeds(t, func(t *testing.T, seed int, random *rand.Rand) {
		w := newWorkload(t)
		defer w.stop()
		limit := []int{16, 17, 3, 5, 40, 9}[seed%6]
		held := min((limit-1)/2, 7)
		w.hold(slotsOf("export", held))
		roundTrip := 2 * time.Millisecond << random.IntN(7)
		p := w.process(roundTrip, holder.Config{})
		for range 20 {
			_, unlock := mustLock(w.ctx, t, lock.New(p.holder), "export", lock.Limit(limit), lock.WaitAtMost(between(random, 3*roundTrip, 12*roundTrip)))
			if page, err := w.store.List(w.ctx, tenure.Listing{}); err != nil || len(page.Views) == limit || p.link.queued.Load() > 0 {
				t.Fatalf("with %d of %d slots held, a call queues for %d and takes %d: %v", held, limit, p.link.queued.Load(), len(page.Views)-held, err)
			}
			unlock()
			time.Sleep(2 * roundTrip) // the release of a surplus slot can wait for a renewal
		}
		if page, err := w.store.List(w.ctx, tenure.Listing{}); err != nil || len(page.Views) != held {
			t.Errorf("left behind: %+v, %v", page, err)
		}
	})
}

// Replicas call Lock at the same time, as for a scheduled job, and a slot is free for each of them.
// Their random samples coincide in about one of 6,000 rounds, so a few calls may fail.
func TestSimultaneousTimedCallsGetTheFreeSlots(t *testing.T) {
	const roundTrip, rounds, tolerated = 10 * time.Millisecond, 10, 2
	for _, c := range []struct{ limit, callers, roundTrips int }{{16, 2, 3}, {16, 5, 5}, {16, 8, 10}, {16, 15, 25}, {64, 4, 10}} {
		var failed atomic.Int64
		for range rounds {
			synctest.Test(t, func(t *testing.T) {
				w := newWorkload(t)
				defer w.stop()
				w.hold(slotsOf("export", 1))
				var callers sync.WaitGroup
				for range c.callers {
					locks := lock.New(w.process(roundTrip, holder.Config{}).holder)
					timeout := time.Duration(c.roundTrips)*roundTrip + roundTrip/2
					callers.Go(func() {
						if _, _, err := locks.Lock(w.ctx, "export", lock.Limit(c.limit), lock.WaitAtMost(timeout)); err != nil {
							failed.Add(1)
						}
					})
				}
				callers.Wait()
			})
		}
		if failed.Load() > tolerated {
			t.Errorf("%+v: %d calls have failed in %d rounds", c, failed.Load(), rounds)
		}
	}
}

// The call times out during its last request before the queue. Its own process holds one of those slots.
func TestTimeoutBeforeTheQueueIsReported(t *testing.T) {
	for _, own := range slotsOf("export", 6)[1:4] {
		inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
			mustLock(t.Context(), t, process(), "export")
			locks := lock.New(newHolder(t, slowStore{store, 100 * time.Millisecond}, nil))
			mustLock(t.Context(), t, locks, own)
			_, _, err := locks.Lock(t.Context(), "export", lock.Limit(6), lock.WaitAtMost(150*time.Millisecond))
			expectUserKey(t, err, tenure.ErrHeld, context.DeadlineExceeded)
		})
	}
}

// TryLock cannot queue, so it must search until its timeout.
func TestTimedTryLockTriesEverySlot(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		fill(t, process(), 7)
		locks := lock.New(newHolder(t, slowStore{store, 100 * time.Millisecond}, nil))
		if _, _, err := locks.TryLock(t.Context(), "export", lock.Limit(8), lock.WaitAtMost(time.Second)); err != nil {
			t.Errorf("slot 7 is free: %v", err)
		}
	})
}

// The response to a release ends only one pause. The retries of an outage that follows must still back off.
func TestAcquireBacksOffAfterItHasWaitedForARelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorkload(t)
		defer w.stop()
		p := w.process(10*time.Millisecond, holder.Config{})
		locks := lock.New(p.holder)
		if _, _, err := locks.TryLock(w.ctx, "export", lock.WaitAtMost(7*time.Millisecond)); err == nil {
			t.Fatal("the response has arrived before the timeout")
		}
		time.AfterFunc(11*time.Millisecond, func() { p.link.setCut(true) })
		_, _, err := locks.TryLock(w.ctx, "export", lock.WaitAtMost(time.Second))
		if asks := p.link.asks.Load(); err == nil || asks > 10 {
			t.Errorf("after %d acquires: %v", asks, err)
		}
	})
}

// A process waits with the lower limit, and only the slot above that limit is free.
func TestTwoLimitsInOneProcess(t *testing.T) {
	inBubble(t, func(t *testing.T, store *holdertest.Store, process func() *lock.Locks) {
		unlocks := fill(t, process(), 3)
		counting := &countingStore{Store: store}
		locks := lock.New(newHolder(t, counting, nil))
		go locks.Lock(t.Context(), "export", lock.Limit(2))
		synctest.Wait()
		time.AfterFunc(time.Second, unlocks["export#tenure-slot-2"])
		_, unlock := mustLock(t.Context(), t, locks, "export", lock.Limit(3), lock.WaitAtMost(2*time.Second))
		unlock()
		counting.acquires.Store(0)
		time.Sleep(time.Second)
		if _, _, err := locks.TryLock(t.Context(), "export", lock.Limit(3)); err != nil || counting.acquires.Load() != 1 {
			t.Errorf("after %d acquires: %v", counting.acquires.Load(), err)
		}
	})
}

func isHeld(v tenure.View) bool { return v.Record.Held && !v.Expired }

func slotsOf(key string, limit int) []string {
	slots := []string{key}
	for i := 1; i < limit; i++ {
		slots = append(slots, fmt.Sprint(key, "#tenure-slot-", i))
	}
	return slots
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

// A link is a connection with a delay in each direction. When it is cut, the store can still grant
// the requests that it has, but their responses are lost.
type link struct {
	tenure.Store
	delay  time.Duration
	asks   atomic.Int64 // the keys of all acquires
	queued atomic.Int64 // the asks that may wait

	mu        sync.Mutex
	connected context.Context
	cut       context.CancelFunc
}

func newLink(store tenure.Store, delay time.Duration) *link {
	l := &link{Store: store, delay: delay}
	l.setCut(false)
	return l
}

func (l *link) setCut(cut bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if cut {
		l.cut()
		return
	}
	l.connected, l.cut = context.WithCancel(context.Background())
}

// state returns a context that is cancelled when the link is cut.
func (l *link) state() context.Context {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.connected
}

func (l *link) Acquire(ctx context.Context, r tenure.AcquireRequest) []tenure.Result {
	l.asks.Add(int64(len(r.Asks)))
	if r.Asks[0].Wait > 0 {
		l.queued.Add(1)
	}
	return send(ctx, l, l.Store.Acquire, r)
}

func (l *link) Renew(ctx context.Context, r tenure.RenewRequest) []tenure.Result {
	return send(ctx, l, l.Store.Renew, r)
}

func (l *link) Release(ctx context.Context, r tenure.ReleaseRequest) []tenure.Result {
	return send(ctx, l, l.Store.Release, r)
}

// send returns no results if the response is lost, which a holder treats as an unknown outcome.
func send[R any](ctx context.Context, l *link, method func(context.Context, R) []tenure.Result, request R) []tenure.Result {
	connected := l.state()
	pause(ctx, l.delay)
	if connected.Err() != nil || ctx.Err() != nil {
		return nil
	}
	remote, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(connected, func() { time.AfterFunc(noticeTime, cancel) })()
	results := method(remote, request)
	pause(ctx, l.delay)
	if connected.Err() != nil || ctx.Err() != nil {
		return nil
	}
	return results
}
