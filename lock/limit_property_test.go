package lock_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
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
	noticeTime = time.Second
	// recoveryTime is how long a crash can block a slot, and how long a process needs after a partition.
	recoveryTime = noticeTime + ttl + handOverTime
)

// TestLimitProperties runs processes with random limits, callers and faults. It checks that no more
// callers hold the key than the limit allows, that no caller waits for an unused slot or starves, and
// that simultaneous calls of TryLock get every slot afterwards.
func TestLimitProperties(t *testing.T) {
	seeds := 10
	switch {
	case testing.Short():
		seeds = 4
	case longtest.Enabled():
		seeds = 200
	}
	var total outcomes
	for seed := range seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			defer func() {
				if t.Failed() {
					t.Logf("replay: LONG_TESTS=1 go test ./lock -count 20 -run '^%s$'", t.Name())
				}
			}()
			synctest.Test(t, func(t *testing.T) { simulate(t, uint64(seed), &total) })
			total.runs++
		})
	}
	if total.runs == seeds && min(total.waited, total.refused, total.cancelled, total.lost, total.full) == 0 {
		t.Errorf("inconclusive: %+v", total)
	}
}

// outcomes counts the cases that the test must reach.
type outcomes struct{ runs, waited, refused, cancelled, lost, full int }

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

func simulate(t *testing.T, seed uint64, seen *outcomes) {
	random := rand.New(rand.NewPCG(seed, 0))
	s := &simulation{T: t, store: holdertest.NewStore(nil), seen: seen, calls: map[*call]bool{}, lastUsed: map[string]time.Time{}}
	limits := []int{1, 2, 3, 5, 18}
	limit := limits[seed%uint64(len(limits))]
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

// start runs a process with up to twice as many callers as slots. Some callers use a plain lock.
func (s *simulation) start(random *rand.Rand, limit int) *simulatedProcess {
	p := &simulatedProcess{link: newLink(s.store, time.Duration(1+random.IntN(3000))*time.Microsecond)}
	p.holder = newHolder(s.T, p.link, nil)
	ctx, stop := context.WithCancel(s.Context())
	p.stop = stop
	for range 1 + random.IntN(min(2*limit+1, 20)) {
		random := rand.New(rand.NewPCG(random.Uint64(), 0))
		limit := limit
		if random.IntN(10) == 0 {
			limit = 1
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
	delay time.Duration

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
