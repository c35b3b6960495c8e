package running

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const patience = 5 * time.Second

// call runs work in a slot.
func call(ctx context.Context, l *Limiter, tenant string, work func()) (err error) {
	s := l.TryAcquire(tenant)
	if s == nil {
		if s, err = l.Acquire(ctx, tenant, time.Now().Add(patience)); err != nil {
			return err
		}
	}
	defer s.Release()
	work()
	return nil
}

func wantEmpty(t *testing.T, l *Limiter) {
	t.Helper()
	time.Sleep(time.Minute)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.running.Len()+l.starting+l.waiting+len(l.tenants)+l.turns.Len() != 0 || l.control.active {
		t.Errorf("left over: %d running, %d starting, %d waiting, %d tenants, %d turns, timer %t",
			l.running.Len(), l.starting, l.waiting, len(l.tenants), l.turns.Len(), l.control.active)
	}
}

func TestFixedLimit(t *testing.T) {
	for _, c := range []struct{ limit, tenants, want int }{{1, 1, 1}, {1, 5, 1}, {7, 1, 4}, {7, 5, 7}, {100, 5, 100}} {
		synctest.Test(t, func(t *testing.T) {
			l := New(c.limit, time.Second)
			var running atomic.Int32
			var calls sync.WaitGroup
			for i := range 200 {
				calls.Go(func() {
					err := call(t.Context(), l, fmt.Sprint(i%c.tenants), func() {
						if running.Add(1) > int32(c.want) {
							t.Errorf("%+v: too many calls run", c)
						}
						time.Sleep(time.Millisecond)
						running.Add(-1)
					})
					if err != nil {
						t.Error(err)
					}
				})
			}
			synctest.Wait()
			if running.Load() != int32(c.want) {
				t.Errorf("%+v: %d calls run", c, running.Load())
			}
			calls.Wait()
			wantEmpty(t, l)
		})
	}
}

func TestOrder(t *testing.T) {
	for _, c := range []struct {
		shedding bool
		want     []string
	}{{false, []string{"a1", "b1", "c1", "a2", "a3"}}, {true, []string{"c1", "b1", "a3", "a2", "a1"}}} {
		synctest.Test(t, func(t *testing.T) {
			l := New(1, time.Second)
			first := l.TryAcquire("x")
			if c.shedding {
				if _, err := l.Acquire(t.Context(), "x", time.Now()); err != ErrTimeout {
					t.Errorf("got %v", err)
				}
			}
			var order []string
			for _, name := range []string{"a1", "a2", "a3", "b1", "c1"} {
				go call(t.Context(), l, name[:1], func() { order = append(order, name) })
				synctest.Wait()
			}
			first.Release()
			first.Release()
			synctest.Wait()
			if !slices.Equal(order, c.want) {
				t.Errorf("shedding=%t: got %v, want %v", c.shedding, order, c.want)
			}
			wantEmpty(t, l)
		})
	}
}

func TestQueueIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(1, time.Hour)
		first := l.TryAcquire("hot")
		var waiters []*Slot
		fill := func(tenant func() string) int {
			for {
				s, err := l.enqueue(tenant())
				if err != nil {
					return len(waiters)
				}
				waiters = append(waiters, s)
			}
		}
		if n := fill(func() string { return "hot" }); n != maxWaiting {
			t.Errorf("%d calls of one tenant wait", n)
		}
		if n := fill(func() string { return fmt.Sprint(len(waiters)) }); n != 2*maxWaiting {
			t.Errorf("%d calls wait", n)
		}
		if _, err := l.Acquire(t.Context(), "new", time.Now().Add(patience)); err != ErrQueueFull {
			t.Errorf("got %v", err)
		}
		for _, s := range waiters {
			l.giveUp(s)
		}
		first.Release()
		wantEmpty(t, l)
	})
}

// A slot that is granted during a cancellation goes to the next waiter.
func TestCancelledWaitersDoNotRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(1, time.Second)
		for range 100 {
			first := l.TryAcquire("a")
			ctx, cancel := context.WithCancel(t.Context())
			var calls sync.WaitGroup
			for range 10 {
				calls.Go(func() {
					if err := call(ctx, l, "a", func() { t.Error("a cancelled call ran") }); !errors.Is(err, context.Canceled) {
						t.Errorf("got %v", err)
					}
				})
			}
			synctest.Wait()
			cancel()
			first.Release()
			calls.Wait()
		}
		wantEmpty(t, l)
	})
}

func TestLongCallsLoseTheirSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(1, time.Second)
		stream, began := l.TryAcquire("a"), time.Now()
		next, err := l.Acquire(t.Context(), "a", began.Add(patience))
		if waited := time.Since(began); err != nil || waited != time.Second {
			t.Fatalf("after %v: %v", waited, err)
		}
		stream.Release()
		if l.TryAcquire("b") != nil {
			t.Error("a slot was released twice")
		}
		next.Release()
		wantEmpty(t, l)
	})
}

// Clients offer twice the capacity, and wait for 1 s.
func TestOverloadCompletesItsCapacity(t *testing.T) {
	for _, tenants := range []int{4, 4000} {
		synctest.Test(t, func(t *testing.T) {
			const limit, work, capacity = 4, 20 * time.Millisecond, 2000 // in 10 s
			l := New(limit, time.Second)
			var completed atomic.Int32
			var calls sync.WaitGroup
			for i := range 2 * capacity {
				calls.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					if call(ctx, l, fmt.Sprint(i%tenants), func() { time.Sleep(work) }) == nil && ctx.Err() == nil {
						completed.Add(1)
					}
				})
				time.Sleep(work / limit / 2)
			}
			calls.Wait()
			if completed.Load() < capacity*9/10 {
				t.Errorf("%d tenants: %d calls completed in time, with a capacity of %d", tenants, completed.Load(), capacity)
			}
			wantEmpty(t, l)
		})
	}
}

func TestAdapt(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		waiting int
		sample  sample
		want    int
	}{
		"calls only wait":          {1000, sample{elapsed: 10 * ms, cpu: 2 * ms, finished: 100}, 900},
		"few wait":                 {5, sample{elapsed: 10 * ms, cpu: 2 * ms, finished: 100}, 105},
		"one cheap call":           {1000, sample{elapsed: 10 * ms, cpu: ms / 50, finished: 1}, 108},
		"calls compute later":      {1000, sample{elapsed: 10 * ms}, 102},
		"calls turn expensive":     {1000, sample{elapsed: 10 * ms, cpu: 4 * ms, finished: 2}, 101},
		"light calls saturate":     {1000, sample{delay: 70 * ms, elapsed: 80 * ms, cpu: 80 * ms, finished: 800}, 1000},
		"light calls congest":      {1000, sample{delay: 200 * ms, ahead: 100, elapsed: 210 * ms, cpu: 210 * ms, finished: 500}, 50},
		"expensive calls saturate": {1000, sample{delay: 30 * ms, elapsed: 40 * ms, cpu: 40 * ms, finished: 8}, 101},
		"expensive calls congest":  {1000, sample{delay: 200 * ms, ahead: 40, elapsed: 210 * ms, cpu: 210 * ms, finished: 42}, 70},
		"a burst has ended":        {0, sample{delay: 100 * ms, running: 100, ahead: 100, elapsed: 110 * ms, cpu: 110 * ms, finished: 100}, 50},
		"congested, none ends":     {1000, sample{delay: 500 * ms, elapsed: 510 * ms, cpu: 510 * ms}, 55},
	} {
		l := &Limiter{cpus: 1, limit: 100, waiting: c.waiting}
		c.sample.typical = c.sample.finished
		l.control.record(c.sample, 1)
		for range 100 {
			l.running.PushBack(nil)
		}
		if got := l.adapt(c.sample); got != c.want {
			t.Errorf("%s: the limit goes from 100 to %d, want %d", name, got, c.want)
		}
	}
}

// One sample of a wave must not outweigh the calls before it.
func TestAdaptToWaves(t *testing.T) {
	const ms = time.Millisecond
	light, mixed := sample{cpu: 10 * ms, finished: 200}, sample{cpu: 10 * ms, finished: 4}
	parsing, cheapCalls := sample{delay: 200 * ms, elapsed: 200 * ms, cpu: 100 * ms, running: 20}, sample{elapsed: 10 * ms, cpu: 5 * ms, finished: 40, typical: 40}
	for name, c := range map[string]struct {
		before, wave sample
		want         int
	}{
		"parsing between light calls": {light, parsing, 490},
		"parsing between mixed calls": {mixed, parsing, 5},
		"cheap calls in light ones":   {light, cheapCalls, 820},
		"cheap calls in mixed ones":   {mixed, cheapCalls, 501},
	} {
		l := &Limiter{cpus: 1, limit: 500, waiting: 5000}
		for range 100 {
			l.control.record(c.before, 1)
		}
		l.control.record(c.wave, 1)
		if got := l.adapt(c.wave); got != c.want {
			t.Errorf("%s: the limit goes from 500 to %d, want %d", name, got, c.want)
		}
	}
}

func TestOnlyLightCallsKeepTheirLimit(t *testing.T) {
	const ms = time.Millisecond
	light, expensive := sample{elapsed: 100 * ms, cpu: 10 * ms, finished: 100}, sample{elapsed: 100 * ms, cpu: 100 * ms, finished: 20}
	for name, c := range map[string]struct {
		sample sample
		want   time.Duration
	}{"light": {light, holdTime}, "expensive": {expensive, expensive.elapsed}} {
		l := &Limiter{cpus: 1, limit: 1000}
		for range 2 { // a waiter renews the hold
			l.control.record(c.sample, 1)
			l.waiting = l.limit + 1
			l.limit = l.adapt(c.sample)
			l.waiting = 0
			var held time.Duration
			for peak := l.limit; l.limit == peak && held < time.Minute; held += c.sample.elapsed {
				l.limit = l.adapt(c.sample)
			}
			if held != c.want {
				t.Errorf("%s: the limit falls after %v, want %v", name, held, c.want)
			}
		}
	}
}

func TestOverlapped(t *testing.T) {
	const delay = 150 * time.Millisecond
	for name, c := range map[string]struct {
		sample sample
		want   bool
	}{
		"a wave wakes up":         {sample{delay: delay, running: 2000, ahead: 1500}, true},
		"calls never wait":        {sample{delay: delay, running: 1, ahead: 1500}, false},
		"calls became expensive":  {sample{delay: delay, running: 2000, ahead: 30}, false},
		"other work caused delay": {sample{delay: delay, running: 2000}, false},
	} {
		if got := c.sample.overlapped(); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

// A long delay ends the exemption of light calls from yielding, unless a wave of calls
// that already held their slots caused it.
func TestOnlyOverlappingCallsStayLightAfterALongDelay(t *testing.T) {
	const finished, delay = 1500, 150 * time.Millisecond
	for running, want := range map[int]bool{2000: true, 1: false} {
		synctest.Test(t, func(t *testing.T) {
			l := New(Auto, time.Hour)
			l.limit, l.control.sampled = running, time.Now()
			for range running {
				l.running.PushBack(&Slot{began: time.Now()})
			}
			l.cpuTime = func() time.Duration { return finished * lightCost / 10 }
			l.yield = func() {
				time.Sleep(delay)
				l.control.finished += finished
			}
			l.tick()
			if got := time.Now().Before(l.control.lightUntil); got != want {
				t.Errorf("with %d running calls, calls count as light: %t, want %t", running, got, want)
			}
		})
	}
}

// Accepting connections is not a cost of the calls that follow.
func TestCostIsForgottenWhileIdle(t *testing.T) {
	var c controller
	c.record(sample{elapsed: 50 * time.Millisecond, cpu: 50 * time.Millisecond}, 1)
	for range 3 * costWindow / interval {
		c.record(sample{elapsed: interval, cpu: lightCost / 5, finished: 1}, 1)
	}
	if !c.light() {
		t.Errorf("a call costs %v", time.Duration(c.work/c.calls))
	}
}

// newCounted returns an adaptive limiter for which each call of charge uses CPU time.
func newCounted() (l *Limiter, charge func(time.Duration)) {
	var used atomic.Int64
	l = New(Auto, time.Second)
	l.cpuTime = func() time.Duration { return time.Duration(used.Load()) }
	return l, func(d time.Duration) { used.Add(int64(d)) }
}

// Calls that have not finished may be about to compute.
func TestShortCallsDoNotAdmitLongOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const wait = 100 * time.Millisecond
		l, charge := newCounted()
		var admitted atomic.Int32
		var calls sync.WaitGroup
		for i := range 2000 {
			calls.Go(func() {
				_ = call(t.Context(), l, "a", func() { // some time out
					charge(lightCost / 10)
					if i%2 == 0 {
						admitted.Add(1)
						time.Sleep(wait)
					} else {
						time.Sleep(time.Microsecond)
					}
				})
			})
			synctest.Wait()
		}
		time.Sleep(wait - interval/2)
		if n, most := int(admitted.Load()), 2*l.cpus*(perCPU+int(wait/unknownCost)); n > most {
			t.Errorf("%d long calls were admitted before one finished, want at most %d", n, most)
		}
		calls.Wait()
		wantEmpty(t, l)
	})
}

func TestOnlyLightCallsSkipTheYield(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, charge := newCounted()
		for _, cost := range []time.Duration{lightCost / 10, 10 * lightCost, lightCost / 10} {
			end := time.Now().Add(3 * maxLightDelay)
			var calls sync.WaitGroup
			for range 2 * perCPU * l.cpus {
				calls.Go(func() {
					for time.Now().Before(end) {
						_ = call(t.Context(), l, "a", func() { time.Sleep(3 * time.Millisecond); charge(cost) })
					}
				})
			}
			calls.Wait()
			s := l.TryAcquire("a")
			s.Release()
			if s.light != (cost < lightCost) {
				t.Errorf("after calls of %v, light is %t", cost, s.light)
			}
		}
		wantEmpty(t, l)
	})
}

func TestAutoDoesNotThrottleWaitingCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const clients, rounds, wait = 2000, 30, 100 * time.Millisecond
		l, charge := newCounted()
		end := time.Now().Add(rounds * wait)
		var completed atomic.Int32
		var calls sync.WaitGroup
		for range clients {
			calls.Go(func() {
				for call(t.Context(), l, "a", func() { time.Sleep(wait); charge(40 * time.Microsecond) }) == nil && !time.Now().After(end) {
					completed.Add(1)
				}
			})
		}
		calls.Wait()
		if completed.Load() < clients*rounds*9/10 {
			t.Errorf("%d calls completed, and %d would without a limit", completed.Load(), clients*rounds)
		}
		wantEmpty(t, l)
	})
}

// It counts the calls that compute while another goroutine waits for the CPU.
func TestRunQueueStaysShort(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	for _, c := range []struct {
		limit int
		read  time.Duration // before it computes
	}{{32, 0}, {32, 30 * time.Millisecond}, {Auto, 0}} {
		const calls = 200
		l := New(c.limit, time.Minute)
		var computed, returned atomic.Int32
		// The calls spin on the wall clock. On a host that withholds the CPU, the process's own
		// CPU time would make them light, and light calls may run without a pause.
		l.cpuTime = func() time.Duration { return time.Duration(computed.Load()) * time.Millisecond }
		for i := range calls {
			go func() {
				defer returned.Add(1)
				_ = call(t.Context(), l, fmt.Sprint(i%4), func() { // a loaded machine may cause ErrTimeout
					time.Sleep(c.read)
					for began := time.Now(); time.Since(began) < time.Millisecond; {
					}
					computed.Add(1)
				})
			}()
		}
		var most int32
		for returned.Load() < calls {
			before := computed.Load()
			runtime.Gosched()
			most = max(most, computed.Load()-before)
		}
		if most > 64 {
			t.Errorf("%+v: %d of %d calls computed in one turn", c, most, calls)
		}
	}
}

func BenchmarkUncontended(b *testing.B) {
	l := New(Auto, time.Second)
	b.ReportAllocs()
	for b.Loop() {
		l.TryAcquire("a").Release()
	}
}
