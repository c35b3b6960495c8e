package holder_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"example.com/tenure"
	"example.com/tenure/holder"
)

// A drift is what one run of the overlap test draws: clocks whose rates differ
// by no more than the margin allows, and what happens to the requests.
type drift struct {
	margin time.Duration
	store  float64   // rate of the store's clock
	rates  []float64 // of the holders' clocks
	delays []time.Duration
	lose   []int // answers that are lost, by the count of requests
	pauses []time.Duration
}

const driftTTL = 400 * time.Millisecond

func drawDrift(t *rapid.T) drift {
	d := drift{margin: time.Duration(rapid.IntRange(0, 200).Draw(t, "margin")) * time.Millisecond}
	d.store = rapid.Float64Range(0.5, 2).Draw(t, "store rate")
	// The assumption: (ttl - margin) * rate_store <= ttl * rate_holder.
	slowest := d.store * float64(driftTTL-d.margin) / float64(driftTTL)
	for range 3 {
		// A hair above the slowest: a clock reads whole nanoseconds.
		d.rates = append(d.rates, rapid.Float64Range(slowest*1.000001, slowest*1.5).Draw(t, "rate"))
	}
	ms := rapid.Custom(func(t *rapid.T) time.Duration {
		return time.Duration(rapid.IntRange(0, 300).Draw(t, "ms")) * time.Millisecond
	})
	d.delays = rapid.SliceOfN(ms, 1, 20).Draw(t, "delays")
	d.pauses = rapid.SliceOfN(ms, 1, 20).Draw(t, "pauses")
	d.lose = rapid.SliceOfN(rapid.IntRange(0, 3), 1, 20).Draw(t, "lose")
	return d
}

// between delays requests and answers, and loses some of either.
func (d drift) between() func(context.Context, request, func() []tenure.Result) []tenure.Result {
	var mu sync.Mutex
	n := 0
	return func(ctx context.Context, r request, send func() []tenure.Result) []tenure.Result {
		mu.Lock()
		n++
		there, back, lose := d.delays[n%len(d.delays)], d.delays[(n*7)%len(d.delays)], d.lose[n%len(d.lose)]
		mu.Unlock()
		time.Sleep(there)
		if lose == 1 {
			return unanswered(len(r.keys), &tenure.UnavailableError{Reason: "the request was lost", MaybeApplied: true})
		}
		results := send()
		time.Sleep(back)
		if lose == 2 {
			return unanswered(len(r.keys), &tenure.UnavailableError{Reason: "the answer was lost", MaybeApplied: true})
		}
		return results
	}
}

var errOverlap = errors.New("two gates are open at once")

// An observer sees all gates at the same true instants.
type observer struct {
	leases [3]*holder.Lease
	mu     sync.Mutex
	passes int
	err    error
}

func (o *observer) set(i int, l *holder.Lease) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.leases[i] = l
}

// look checks that at most one gate is open, and that nobody below the newest
// epoch is.
func (o *observer) look() {
	o.mu.Lock()
	defer o.mu.Unlock()
	var open []string
	for i, l := range o.leases {
		if l != nil && l.AssertHeld() == nil {
			open = append(open, fmt.Sprintf("holder %d at epoch %d", i, l.Epoch()))
			o.passes++
		}
	}
	if len(open) > 1 {
		o.err = fmt.Errorf("%w: %v", errOverlap, open)
	}
}

// run has three holders fight for one key, and watches.
func (d drift) run() (passes int, err error) {
	ctx, cancel := context.WithCancel(context.Background())
	store := newProxy(newSkewedClock(d.store))
	store.put(d.between())
	o := &observer{}
	margin := d.margin
	if margin == 0 {
		margin = holder.NoMargin
	}
	var fleet sync.WaitGroup
	for i, rate := range d.rates {
		h, err := holder.New(holder.Config{Store: store, Replica: "r", TTL: driftTTL, Margin: margin, Clock: newSkewedClock(rate)})
		if err != nil {
			cancel()
			return 0, err
		}
		fleet.Go(func() {
			defer h.Close(context.Background())
			for n := i; ctx.Err() == nil; n++ {
				d.serve(ctx, h, func(l *holder.Lease) { o.set(i, l) }, n)
			}
		})
	}
	for range 5000 {
		time.Sleep(2 * time.Millisecond)
		o.look()
	}
	cancel()
	fleet.Wait()
	if len(store.disorder) > 0 && o.err == nil {
		o.err = errors.New(store.disorder[0])
	}
	return o.passes, o.err
}

// serve holds the key for a while, and then releases it or forgets about it:
// its holder goes on and the next one has to wait for an outage, or for the
// release.
func (d drift) serve(ctx context.Context, h *holder.Holder, show func(*holder.Lease), n int) {
	lease, err := h.AcquireWait(ctx, key)
	if err != nil {
		return
	}
	show(lease)
	time.Sleep(d.pauses[n%len(d.pauses)])
	if n%2 == 0 {
		<-mergeDone(ctx, lease.Context())
	}
	_ = lease.Release(ctx)
	show(nil)
}

// Goal (claim A): while every clock keeps its rate within the margin, at no
// instant of true time are two gates of one key open, whatever becomes of the
// requests.
func TestHeldIntervalsNeverOverlap(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	total := 0
	rapid.Check(t, func(rt *rapid.T) {
		d := drawDrift(rt)
		var err error
		synctest.Test(t, func(*testing.T) {
			var passes int
			passes, err = d.run()
			total += passes
		})
		if err != nil {
			rt.Fatal(err)
		}
	})
	if total == 0 {
		t.Error("no gate was ever open: nothing was tested")
	}
}

// Goal: the test above can fail. A holder whose clock is slower than the
// margin allows is caught.
func TestOverlapIsCaught(t *testing.T) {
	d := drift{
		margin: 40 * time.Millisecond,
		store:  1,
		rates:  []float64{0.4, 0.4, 0.4},
		delays: []time.Duration{0},
		pauses: []time.Duration{time.Second},
		lose:   []int{0, 0, 0, 1, 1, 1, 1, 1, 1},
	}
	synctest.Test(t, func(*testing.T) {
		if _, err := d.run(); !errors.Is(err, errOverlap) {
			t.Errorf("two gates must have been open at once, got %v", err)
		}
	})
}

// jitter delays every request and every answer a little, and loses some
// answers.
func jitter(rng func(n int64) int64) func(context.Context, request, func() []tenure.Result) []tenure.Result {
	return func(ctx context.Context, r request, send func() []tenure.Result) []tenure.Result {
		time.Sleep(time.Duration(rng(int64(time.Millisecond))))
		results := send()
		time.Sleep(time.Duration(rng(int64(time.Millisecond))))
		if rng(20) == 0 {
			return unanswered(len(r.keys), &tenure.UnavailableError{MaybeApplied: true, Reason: "the answer was lost"})
		}
		return results
	}
}

// Goal: ten thousand rounds of acquire and release, with contexts cancelled at
// random points and answers lost, leave no tenure behind a TTL later. The proxy
// sees to it that no tenure is renewed after its release.
func TestRoundsLeaveNothingBehind(t *testing.T) {
	const rounds, workers = 10_000, 10
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	inBubble(t, func(t *testing.T, b *bubble) {
		h := b.make(holder.Config{Replica: "replica-2", TTL: tenure.MinTTL})
		rng := lockedRand(seed)
		b.store.put(jitter(rng))
		var calls sync.WaitGroup
		for w := range workers {
			calls.Go(func() {
				for range rounds / workers {
					oneRound(t, h, string(rune('a'+w)), rng)
				}
			})
		}
		calls.Wait()
		time.Sleep(tenure.MinTTL)
		b.store.put(nil)
		time.Sleep(tenure.MinTTL)
		if held := b.heldInStore(); held != 0 || len(h.Leases()) != 0 {
			t.Errorf("%d tenures and %d handles stayed behind", held, len(h.Leases()))
		}
		if renewals, releases := len(b.store.sent(renew)), len(b.store.sent(release)); renewals == 0 || releases == 0 {
			t.Errorf("too little happened: %d renewals, %d releases", renewals, releases)
		}
	})
}

// oneRound acquires, holds for up to two milliseconds, sometimes for longer
// than a TTL, and releases, with contexts that may end at any moment.
func oneRound(t *testing.T, h *holder.Holder, key string, rng func(int64) int64) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(rng(int64(10*time.Millisecond))))
	lease, err := h.Acquire(ctx, key)
	cancel()
	if (lease == nil) == (err == nil) {
		t.Errorf("got %v, %v", lease, err)
	}
	if err != nil {
		return
	}
	hold := time.Duration(rng(int64(2 * time.Millisecond)))
	if rng(50) == 0 {
		hold = 2 * tenure.MinTTL
	}
	time.Sleep(hold)
	ctx, cancel = context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if err := lease.Release(ctx); err != nil && !errors.Is(err, tenure.ErrUnavailable) {
		t.Errorf("release: %v", err)
	}
	if lease.AssertHeld() == nil {
		t.Error("the gate is open after the release")
	}
}

func lockedRand(seed uint64) func(n int64) int64 {
	rng := rand.New(rand.NewPCG(seed, 0))
	var mu sync.Mutex
	return func(n int64) int64 {
		mu.Lock()
		defer mu.Unlock()
		return rng.Int64N(n)
	}
}

// Goal: every public method can be called from everywhere at once, while
// leases are lost, resumed, forgotten and released and the holder is closed.
// The race detector is the judge.
func TestEverythingAtOnce(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		rng := lockedRand(1)
		h := b.make(holder.Config{Replica: "replica-2", TTL: tenure.MinTTL})
		ctx, cancel := context.WithCancel(context.Background())
		var calls sync.WaitGroup
		for w := range 32 {
			calls.Go(func() {
				for ctx.Err() == nil {
					useLease(ctx, h, string(rune('a'+w%8)), rng)
					time.Sleep(time.Millisecond)
				}
			})
		}
		for range 10 {
			time.Sleep(time.Duration(rng(int64(2 * tenure.MinTTL))))
			b.store.SetReachable(false)
			time.Sleep(time.Duration(rng(int64(2 * tenure.MinTTL))))
			b.store.SetReachable(true)
		}
		if err := h.Close(t.Context()); err != nil {
			t.Error(err)
		}
		cancel()
		calls.Wait()
		// A release whose context ended during an outage waits for the TTL.
		time.Sleep(tenure.MinTTL)
		for _, view := range b.store.everything() {
			if view.Record.Held && !view.Expired {
				t.Errorf("a tenure lives: %+v", view)
			}
		}
	})
}

// useLease calls one method or another.
func useLease(ctx context.Context, h *holder.Holder, key string, rng func(int64) int64) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(1+rng(int64(tenure.MinTTL))))
	defer cancel()
	l, ok := h.Lookup(key)
	if !ok {
		_, _ = h.Acquire(ctx, key)
		return
	}
	switch rng(12) {
	case 0:
		_ = l.Release(ctx)
	case 1:
		_, _ = l.Forget(ctx)
	case 2:
		_ = l.ReleaseForgotten(ctx)
	case 3, 4:
		_ = l.Do(ctx, func(ctx context.Context) error { return ctx.Err() })
	case 5:
		<-mergeDone(ctx, l.Context())
	case 6:
		_, _, _, _ = l.Err(), l.TTL(), l.Remaining(), l.Live(l.ForgottenAtEpoch())
	case 7:
		_, _ = h.AcquireWait(ctx, key)
	case 8:
		_ = h.AcquireMany(ctx, []string{key, "many-" + key})
	case 9:
		_ = h.Leases()
	default:
		_ = l.AssertHeld()
	}
}

// mergeDone is closed when either context ends.
func mergeDone(a, b context.Context) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		select {
		case <-a.Done():
		case <-b.Done():
		}
	}()
	return done
}
