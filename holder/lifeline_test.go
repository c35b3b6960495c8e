package holder

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/internal/route"
)

// A starvedStore is a store whose ordinary renewals hang while the process is starved. Its
// lifeline still works.
type starvedStore struct {
	*holdertest.Store
	starved   atomic.Bool
	congested atomic.Bool // as the holder measures it
	dials     atomic.Int64
	open      atomic.Int64
	renewals  atomic.Int64

	// These are set before the starvation begins.
	dial    func(n int64) error
	respond func(results []tenure.Result)
}

func (s *starvedStore) Renew(ctx context.Context, req tenure.RenewRequest) []tenure.Result {
	if s.starved.Load() {
		<-ctx.Done()
		return nil
	}
	return s.Store.Renew(ctx, req)
}

func (s *starvedStore) Maintain(ctx context.Context) { <-ctx.Done() }

func (s *starvedStore) Dial(_ time.Time, wait func() error) (route.Line, error) {
	if err := errors.Join(s.dial(s.dials.Add(1)), wait()); err != nil {
		return nil, err
	}
	s.open.Add(1)
	return starvedLine{s}, nil
}

func (s *starvedStore) starve(on bool) {
	s.congested.Store(on)
	s.starved.Store(on)
}

type starvedLine struct{ store *starvedStore }

func (l starvedLine) Renew(_ time.Time, req tenure.RenewRequest) ([]tenure.Result, error) {
	l.store.renewals.Add(1)
	results := l.store.Store.Renew(context.Background(), req)
	l.store.respond(results)
	return results, nil
}

func (l starvedLine) Close() { l.store.open.Add(-1) }

// usable is how long a grant keeps a gate open by default.
const usable = 9 * time.Second

// withLifeline runs a test in virtual time, with a holder that has just acquired a lease.
func withLifeline(t *testing.T, test func(t *testing.T, s *starvedStore, l *Lease)) {
	synctest.Test(t, func(t *testing.T) {
		s, h := startStarvable(t, Config{})
		l, err := h.Acquire(t.Context(), "key")
		if err != nil {
			t.Fatal(err)
		}
		test(t, s, l)
	})
}

func startStarvable(t *testing.T, cfg Config) (*starvedStore, *Holder) {
	cfg.Clock = tenure.MonotonicClock()
	s := &starvedStore{Store: holdertest.NewStore(cfg.Clock), dial: func(int64) error { return nil }, respond: func([]tenure.Result) {}}
	cfg.Store = s
	cfg.Replica = "busy"
	h, err := start(cfg, s)
	if err != nil {
		t.Fatal(err)
	}
	if h.lifeline != nil {
		h.lifeline.delay = func() time.Duration {
			if s.congested.Load() {
				return 20 * time.Second
			}
			return 0
		}
	}
	t.Cleanup(func() {
		if err := h.Close(context.Background()); err != nil {
			t.Error(err)
		}
		if open := s.open.Load(); open != 0 {
			t.Errorf("%d lines are open after Close", open)
		}
	})
	return s, h
}

func TestLifelineKeepsALeaseAndThenRests(t *testing.T) {
	withLifeline(t, func(t *testing.T, s *starvedStore, l *Lease) {
		held := l.Context()
		time.Sleep(time.Minute)
		if dials := s.dials.Load(); dials != 0 {
			t.Errorf("a healthy holder dialled %d times", dials)
		}
		s.starve(true)
		time.Sleep(time.Minute)
		if dials, renewals := s.dials.Load(), s.renewals.Load(); dials != 1 || renewals > 36 {
			t.Errorf("%d dials and %d renewals in a minute", dials, renewals)
		}
		s.starve(false)
		time.Sleep(2 * DefaultTTL)
		if err := context.Cause(held); err != nil {
			t.Error(err)
		}
		if open := s.open.Load(); open != 0 {
			t.Errorf("%d lines are still open", open)
		}
	})
}

func TestWaitingLineAllocatesNothing(t *testing.T) {
	withLifeline(t, func(t *testing.T, _ *starvedStore, l *Lease) {
		f := &lifeline{holder: l.holder, ticks: make(chan struct{})}
		close(f.ticks)
		timeout := time.NewTimer(time.Hour)
		if n := testing.AllocsPerRun(100, func() { _ = f.wait(timeout) }); n > 0 {
			t.Errorf("a wait allocates %v times", n)
		}
	})
}

func TestLifelineKeepsManyLeases(t *testing.T) {
	withLifeline(t, func(t *testing.T, s *starvedStore, l *Lease) {
		keys := make([]string, mostScanned+1)
		for i := range keys {
			keys[i] = fmt.Sprint(i)
		}
		l.holder.AcquireMany(t.Context(), keys)
		s.starve(true)
		time.Sleep(usable + time.Second)
		if fenced, _ := l.holder.fences(); fenced != 0 || len(l.holder.Leases()) != len(keys)+1 {
			t.Errorf("%d of %d gates are closed", fenced, len(l.holder.Leases()))
		}
	})
}

func TestLifelineStartsAfterAnIdleTime(t *testing.T) {
	withLifeline(t, func(t *testing.T, s *starvedStore, l *Lease) {
		if err := l.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		s.starve(true)
		l, err := l.holder.Acquire(t.Context(), "key")
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * DefaultTTL)
		if err := l.AssertHeld(); err != nil {
			t.Error(err)
		}
	})
}

func TestLifelineSkipsAResumedLeaseUntilItIsUsed(t *testing.T) {
	withLifeline(t, func(t *testing.T, s *starvedStore, l *Lease) {
		s.starved.Store(true)
		time.Sleep(usable)
		s.starved.Store(false)
		for l.Remaining() == 0 {
			time.Sleep(time.Millisecond)
		}
		s.starve(true)
		time.Sleep(usable / 2)
		if sent := s.renewals.Load(); sent != 0 {
			t.Errorf("%d renewals of an unused lease", sent)
		}
		for range 2 {
			if err := l.AssertHeld(); err != nil {
				t.Error(err)
			}
			time.Sleep(DefaultTTL)
		}
	})
}

func TestLifelineIgnoresAnOutage(t *testing.T) {
	withLifeline(t, func(t *testing.T, s *starvedStore, l *Lease) {
		s.starved.Store(true)
		time.Sleep(usable)
		if l.AssertHeld() == nil || s.dials.Load() != 0 {
			t.Errorf("%v remain after %d dials", l.Remaining(), s.dials.Load())
		}
	})
}

func TestLifelineReplacesAStrandedLine(t *testing.T) {
	withLifeline(t, func(t *testing.T, s *starvedStore, l *Lease) {
		s.dial = func(n int64) error {
			switch n % 3 {
			case 1:
				time.Sleep(20 * time.Second)
			case 2:
				return errors.New("refused")
			}
			return nil
		}
		held := l.Context()
		s.starve(true)
		time.Sleep(time.Minute)
		if held.Err() != nil || s.open.Load() != 1 {
			t.Errorf("%v, with %d open lines", context.Cause(held), s.open.Load())
		}
	})
}

func TestLifelineLimitsItsDials(t *testing.T) {
	withLifeline(t, func(t *testing.T, s *starvedStore, l *Lease) {
		s.dial = func(int64) error { return errors.New("refused") }
		s.starve(true)
		time.Sleep(usable)
		if dials := s.dials.Load(); dials < 15 || dials > 21 { // one per 400 ms, once the watchdog has fired
			t.Errorf("%d dials", dials)
		}
	})
}

func TestLifelineFenceCountsFromBeforeTheRequest(t *testing.T) {
	withLifeline(t, func(t *testing.T, s *starvedStore, l *Lease) {
		const transit = 300 * time.Millisecond
		responded := make(chan struct{})
		s.respond = func([]tenure.Result) {
			time.Sleep(transit)
			close(responded)
		}
		s.starve(true)
		<-responded
		synctest.Wait()
		if left := l.Remaining(); left != usable-transit {
			t.Errorf("%v remain, want %v", left, usable-transit)
		}
	})
}

func TestLifelineRejectsOtherResults(t *testing.T) {
	for name, change := range map[string]func(*tenure.Result){
		"error":       func(r *tenure.Result) { r.Err = tenure.ErrLost },
		"other epoch": func(r *tenure.Result) { r.Grant.Record.Epoch++ },
	} {
		t.Run(name, func(t *testing.T) {
			withLifeline(t, func(t *testing.T, s *starvedStore, l *Lease) {
				s.respond = func(results []tenure.Result) { change(&results[0]) }
				s.starve(true)
				time.Sleep(usable)
				if l.AssertHeld() == nil || s.renewals.Load() == 0 {
					t.Errorf("%v remain after %d renewals", l.Remaining(), s.renewals.Load())
				}
			})
		})
	}
}

// A gate closes while the lifeline waits for a grant. The gate stays closed, and the lifeline
// sends nothing more.
func TestLifelineLeavesAClosedGateAlone(t *testing.T) {
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	for name, closeGate := range map[string]func(*Lease){
		"fence":          func(l *Lease) { time.Sleep(l.Remaining()) },
		"failed release": func(l *Lease) { _ = l.Release(cancelled) },
		"forget":         func(l *Lease) { _, _ = l.Forget(context.Background()) },
		"loss": func(l *Lease) {
			l.holder.mu.Lock()
			defer l.holder.mu.Unlock()
			l.holder.lose(l, tenure.ErrLost)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withLifeline(t, func(t *testing.T, s *starvedStore, l *Lease) {
				arrive := make(chan struct{})
				s.respond = func([]tenure.Result) {
					<-arrive
					time.Sleep(time.Millisecond)
				}
				s.starve(true)
				time.Sleep(usable - time.Second)
				closeGate(l)
				synctest.Wait()
				sent := s.renewals.Load()
				close(arrive)
				time.Sleep(2 * time.Millisecond)
				if sent == 0 || l.AssertHeld() == nil {
					t.Errorf("%v remain after %d renewals", l.Remaining(), sent)
				}
				time.Sleep(DefaultTTL)
				if later := s.renewals.Load() - sent; later != 0 {
					t.Errorf("%d renewals after the gate closed", later)
				}
			})
		})
	}
}

// A pausedClock returns a reading from before a pause.
type pausedClock struct {
	tenure.Clock
	pause func()
}

func (c pausedClock) Now() time.Duration {
	defer c.pause()
	return c.Clock.Now()
}

func TestPausedLifelineReopensNoGate(t *testing.T) {
	for name, foundClosed := range map[string]func(*Lease, context.Context) bool{
		"AssertHeld": func(l *Lease, _ context.Context) bool { return l.AssertHeld() != nil },
		"Remaining":  func(l *Lease, _ context.Context) bool { return l.Remaining() == 0 },
		"Context":    func(_ *Lease, held context.Context) bool { return <-held.Done() == struct{}{} },
	} {
		t.Run(name, func(t *testing.T) {
			withLifeline(t, func(t *testing.T, s *starvedStore, l *Lease) {
				held := l.Context()
				s.starved.Store(true)
				l.gate.prolong(time.Hour, pausedClock{l.holder.clock, sync.OnceFunc(func() {
					time.Sleep(usable)
					if !foundClosed(l, held) {
						t.Error("the gate is open at its fence")
					}
				})})
				if l.AssertHeld() == nil {
					t.Error("the gate is open again")
				}
			})
		})
	}
}

func TestProlongOpensNoUnobservedGate(t *testing.T) {
	var g gate
	g.fence.Store(-1)
	clock := tenure.MonotonicClock()
	g.prolong(time.Hour, clock)
	if g.pass(clock) {
		t.Error("the gate is open again")
	}
}

func TestDisabledLifelineShowsClosedGates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		s, h := startStarvable(t, Config{DisableLifeline: true, Logger: hclog.New(&hclog.LoggerOptions{Output: &log})})
		expect := func(lines ...string) {
			t.Helper()
			var metrics strings.Builder
			if err := h.WriteMetrics(&metrics); err != nil {
				t.Fatal(err)
			}
			for _, line := range lines {
				if !strings.Contains(metrics.String(), "\ntenure_holder_"+line+"\n") {
					t.Errorf("no %s in:\n%s", line, &metrics)
				}
			}
		}
		h.AcquireMany(t.Context(), []string{"a", "b"})
		s.starve(true)
		time.Sleep(usable - time.Second)
		expect("fenced_leases 0", "fenced_total 0", "least_ttl_left_ratio 0.1")
		time.Sleep(time.Second)
		expect("fenced_leases 2", "least_ttl_left_ratio 0")
		s.starve(false)
		time.Sleep(DefaultTTL)
		expect("fenced_leases 0", "fenced_total 2", "resumed_total 2")
		if err := h.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(log.String(), "gates closed because their leases were not renewed in time") || !strings.Contains(log.String(), "scheduler_delay=0s") {
			t.Errorf("the log is:\n%s", &log)
		}
	})
}

func TestRosterReaderMissesNoLease(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 100 {
		var r roster
		var staying []*Lease
		for range 20 {
			staying = append(staying, new(Lease))
			r.add(staying[len(staying)-1])
		}
		var seen []*Lease
		for l := range r.all() {
			seen = append(seen, l)
			i := random.IntN(len(staying))
			r.remove(staying[i])
			staying = slices.Delete(staying, i, i+1)
		}
		for _, l := range staying {
			if !slices.Contains(seen, l) {
				t.Fatal("a reader missed a lease")
			}
		}
		slices.Reverse(staying)
		if !slices.Equal(slices.Collect(r.all()), staying) {
			t.Fatal("the roster differs from the leases that stayed")
		}
	}
}
