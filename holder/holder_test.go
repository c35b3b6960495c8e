package holder_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

// Goal: a malformed configuration is refused with the field, and starts
// nothing (a goroutine would be found at the end).
func TestInvalidConfig(t *testing.T) {
	store := holdertest.NewStore(nil)
	for name, c := range map[string]struct {
		cfg   holder.Config
		field string
	}{
		"no store":            {holder.Config{Replica: "r"}, "store"},
		"no replica":          {holder.Config{Store: store}, "replica"},
		"long replica":        {holder.Config{Store: store, Replica: strings.Repeat("r", holder.MaxReplicaBytes+1)}, "replica"},
		"replica not UTF-8":   {holder.Config{Store: store, Replica: "\xff"}, "replica"},
		"control character":   {holder.Config{Store: store, Replica: "r\n"}, "replica"},
		"negative ttl":        {holder.Config{Store: store, Replica: "r", TTL: -time.Second}, "ttl"},
		"short ttl":           {holder.Config{Store: store, Replica: "r", TTL: tenure.MinTTL - time.Millisecond}, "ttl"},
		"long ttl":            {holder.Config{Store: store, Replica: "r", TTL: tenure.MaxTTL + time.Millisecond}, "ttl"},
		"ttl of microseconds": {holder.Config{Store: store, Replica: "r", TTL: time.Second + time.Microsecond}, "ttl"},
		"margin of a ttl":     {holder.Config{Store: store, Replica: "r", TTL: time.Second, Margin: time.Second}, "margin"},
		"negative margin":     {holder.Config{Store: store, Replica: "r", Margin: -1}, "margin"},
	} {
		h, err := holder.New(c.cfg)
		var invalid *tenure.InvalidError
		if h != nil || !errors.As(err, &invalid) || invalid.Field != c.field || invalid.Bound == "" {
			t.Errorf("%s: %v, %v", name, h, err)
		}
	}
}

// Goal: the defaults are those that the documentation names.
func TestDefaults(t *testing.T) {
	for _, c := range []struct {
		cfg         holder.Config
		ttl, usable time.Duration
	}{
		{holder.Config{}, 10 * time.Second, 9 * time.Second},
		{holder.Config{TTL: time.Minute}, time.Minute, 54 * time.Second},
		{holder.Config{Margin: holder.NoMargin}, 10 * time.Second, 10 * time.Second},
		{holder.Config{Margin: 4 * time.Second}, 10 * time.Second, 6 * time.Second},
	} {
		inBubble(t, func(t *testing.T, b *bubble) {
			c.cfg.Replica = strings.Repeat("r", holder.MaxReplicaBytes)
			h := b.make(c.cfg)
			if err := tenure.ValidateOwner(h.Owner()); err != nil {
				t.Error(err)
			}
			lease, err := h.Acquire(t.Context(), key)
			if err != nil {
				t.Fatal(err)
			}
			if left := lease.Remaining(); lease.TTL() != c.ttl || left != c.usable {
				t.Errorf("%+v: ttl %v, %v remain", c.cfg, lease.TTL(), left)
			}
		})
	}
}

// Goal: a holder without a clock has one, and its gate is open.
func TestDefaultClock(t *testing.T) {
	h, err := holder.New(holder.Config{Store: holdertest.NewStore(nil), Replica: "r", TTL: tenure.DefaultLargestTTL})
	if err != nil {
		t.Fatal(err)
	}
	lease, err := h.Acquire(t.Context(), key)
	if err != nil || lease.AssertHeld() != nil {
		t.Errorf("got %v", err)
	}
	if err := h.Close(t.Context()); err != nil {
		t.Error(err)
	}
}

// Goal: two holders of one replica are two owners.
func TestIncarnations(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		again := b.another("replica-1")
		if again.Owner() == b.Owner() {
			t.Error("the same owner twice")
		}
		b.acquire(key)
		if _, err := again.Acquire(t.Context(), key); !errors.Is(err, tenure.ErrHeld) {
			t.Errorf("got %v", err)
		}
	})
}

// acquireMany acquires n free keys.
func (b *bubble) acquireMany(n int) []*holder.Lease {
	b.Helper()
	keys := make([]string, n)
	for i := range keys {
		keys[i] = fmt.Sprintf("t-%d", i)
	}
	leases := make([]*holder.Lease, n)
	for i, r := range b.AcquireMany(b.Context(), keys) {
		if r.Err != nil {
			b.Fatal(r.Err)
		}
		leases[i] = r.Lease
	}
	return leases
}

func (b *bubble) heldInStore() (held int) {
	for _, view := range b.store.everything() {
		if view.Record.Held {
			held++
		}
	}
	return held
}

// Goal: Close releases ten thousand leases in a few requests, shuts every gate
// before the first of them, and leaves nothing behind.
func TestCloseTenThousand(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		leases := b.acquireMany(10_000)
		ctx := leases[17].Context()
		time.Sleep(ttl)
		b.store.put(func(_ context.Context, r request, send func() []tenure.Result) []tenure.Result {
			if r.op == release {
				for _, l := range leases {
					if reasonOf(l.AssertHeld()) != tenure.LeaseReleased {
						t.Errorf("%s: %v", l.Key(), l.AssertHeld())
						break
					}
				}
			}
			return send()
		})
		if err := b.Holder.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		if n := len(b.store.sent(release)); n > 5 {
			t.Errorf("%d requests", n)
		}
		if held := b.heldInStore(); held != 0 || len(b.Leases()) != 0 {
			t.Errorf("%d held, %d handles", held, len(b.Leases()))
		}
		for _, l := range leases {
			if reasonOf(l.Err()) != tenure.LeaseReleased || !errors.Is(l.Err(), holder.ErrClosed) {
				t.Fatalf("%s: %v", l.Key(), l.Err())
			}
		}
		if ctx.Err() == nil {
			t.Error("a context lives")
		}
		renewals := len(b.store.sent(renew))
		time.Sleep(3 * ttl)
		if n := len(b.store.sent(renew)); n != renewals {
			t.Errorf("%d renewals after Close", n-renewals)
		}
	})
}

// Goal: everything on a closed holder fails at once and says why; what is a
// success on an ended lease still is.
func TestClosed(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		lease := b.acquire(key)
		if err := b.Holder.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		before := len(b.store.requests)
		for _, try := range []func(context.Context, string, ...holder.Option) (*holder.Lease, error){b.Acquire, b.AcquireWait} {
			if l, err := try(t.Context(), key); l != nil || !errors.Is(err, holder.ErrClosed) || !errors.Is(err, tenure.ErrUnavailable) {
				t.Errorf("acquire: %v, %v", l, err)
			}
		}
		if err := lease.Release(t.Context()); err != nil {
			t.Errorf("release: %v", err)
		}
		if _, err := lease.Forget(t.Context()); !errors.Is(err, holder.ErrClosed) {
			t.Errorf("forget: %v", err)
		}
		if err := b.Holder.Close(t.Context()); err != nil {
			t.Errorf("close again: %v", err)
		}
		if len(b.store.requests) != before {
			t.Error("something was sent")
		}
	})
}

// Goal: Close ends what waits: an acquire in the queue, one that is tried, a forget
// and a renewal; and it releases what they leave.
func TestCloseEndsWhatWaits(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		b.hold("theirs", tenure.DefaultLargestTTL)
		lease := b.acquire("forgotten")
		b.store.put(func(ctx context.Context, r request, send func() []tenure.Result) []tenure.Result {
			switch {
			case r.op == acquire && r.keys[0] == "unknown":
				send()
				return silence(ctx, r, send)
			case r.op == forget, r.op == renew:
				return silence(ctx, r, send)
			}
			return send()
		})
		var calls sync.WaitGroup
		calls.Go(func() {
			_, err := b.AcquireWait(context.Background(), "theirs")
			if !errors.Is(err, holder.ErrClosed) {
				t.Errorf("the wait: %v", err)
			}
		})
		calls.Go(func() {
			_, err := b.Acquire(context.Background(), "unknown")
			if !errors.Is(err, holder.ErrClosed) {
				t.Errorf("the acquire: %v", err)
			}
		})
		calls.Go(func() {
			_, err := lease.Forget(context.Background())
			if !errors.Is(err, holder.ErrClosed) {
				t.Errorf("the forget: %v", err)
			}
		})
		for len(b.store.sent(renew)) < 2 {
			time.Sleep(time.Millisecond)
		}
		start := time.Now()
		if err := b.Holder.Close(t.Context()); err != nil {
			t.Error(err)
		}
		if took := time.Since(start); took != 0 {
			t.Errorf("it took %v", took)
		}
		calls.Wait()
		if held := b.heldInStore(); held != 1 {
			t.Errorf("%d tenures are held, want theirs alone", held)
		}
	})
}

// Goal: Close waits for a release that somebody else has called.
func TestCloseWaitsForReleases(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		lease := b.acquire(key)
		b.store.put(later(time.Second))
		go func() { _ = lease.Release(context.Background()) }()
		synctest.Wait()
		if err := b.Holder.Close(t.Context()); err != nil {
			t.Error(err)
		}
		select {
		case <-lease.Done():
		default:
			t.Error("the release is still on its way")
		}
		if n := len(b.store.sent(release)); n != 1 {
			t.Errorf("%d releases", n)
		}
	})
}

// Goal: Close honours its context while the store is away, and says what was
// not released. Without a deadline it ends when the TTL has passed.
func TestCloseUnreachable(t *testing.T) {
	for name, c := range map[string]struct {
		patience time.Duration
		away     func(b *bubble)
	}{
		"unreachable":   {time.Second, func(b *bubble) { b.store.SetReachable(false) }},
		"silent":        {time.Second, func(b *bubble) { b.store.put(silence) }},
		"for a TTL":     {time.Hour, func(b *bubble) { b.store.SetReachable(false) }},
		"silent for it": {time.Hour, func(b *bubble) { b.store.put(silence) }},
		"for a moment":  {0, func(b *bubble) { b.store.SetReachable(false) }},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, b *bubble) {
				leases := b.acquireMany(5000)
				c.away(b)
				h := b.Holder
				b.holders = b.holders[1:] // it is closed here
				start := time.Now()
				err := h.Close(b.within(c.patience))
				if !errors.Is(err, tenure.ErrUnavailable) {
					t.Errorf("got %v", err)
				}
				if took := time.Since(start); took > min(c.patience, ttl) {
					t.Errorf("it took %v", took)
				}
				for _, l := range leases {
					if l.AssertHeld() == nil || l.Err() == nil {
						t.Fatal("a lease lives")
					}
				}
				synctest.Wait()
				before := len(b.store.requests)
				b.store.put(nil)
				b.store.SetReachable(true)
				time.Sleep(3 * ttl)
				if n := len(b.store.requests) - before; n != 0 {
					t.Errorf("%d requests after Close", n)
				}
			})
		})
	}
}

// Goal: an outage of a moment, as at a change of leader, doesn't cost the
// handover, nor does a store that answers only a part.
func TestCloseSurvivesAShortOutage(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		b.acquireMany(5000)
		var mu sync.Mutex
		refused := make(map[string]bool)
		b.store.put(func(_ context.Context, r request, send func() []tenure.Result) []tenure.Result {
			results := send()
			mu.Lock()
			defer mu.Unlock()
			for i, k := range r.keys {
				if !refused[k] && i%2 == 0 {
					refused[k] = true
					results[i] = tenure.Result{Err: &tenure.UnavailableError{Reason: "leadership lost", MaybeApplied: true}}
				}
			}
			return results
		})
		if err := b.Holder.Close(t.Context()); err != nil {
			t.Error(err)
		}
		if held := b.heldInStore(); held != 0 {
			t.Errorf("%d held", held)
		}
	})
}

// Goal: several closings are one, also when the first is slow.
func TestCloseConcurrently(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		b.acquireMany(10)
		b.store.put(later(time.Second))
		var calls sync.WaitGroup
		for range 5 {
			calls.Go(func() {
				if err := b.Holder.Close(context.Background()); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		if err := b.Holder.Close(b.within(time.Millisecond)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the impatient one: %v", err)
		}
		calls.Wait()
		if n := len(b.store.sent(release)); n != 1 {
			t.Errorf("%d releases", n)
		}
	})
}

// Goal: whatever the holder is doing, Close ends it and leaves no tenure.
func TestCloseAtAnyMoment(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	for d := time.Duration(0); d < 2*time.Second; d += 130 * time.Millisecond {
		inBubble(t, func(t *testing.T, b *bubble) {
			b.store.put(func(ctx context.Context, r request, send func() []tenure.Result) []tenure.Result {
				time.Sleep(time.Duration(len(b.store.sent(r.op))%7) * 30 * time.Millisecond)
				return send()
			})
			var calls sync.WaitGroup
			for i := range 50 {
				calls.Go(func() {
					for n := 0; ; n++ {
						lease, err := b.Acquire(context.Background(), fmt.Sprintf("t-%d-%d", i, n))
						if err != nil {
							return
						}
						if n%3 == 0 {
							_ = lease.Release(context.Background())
						}
					}
				})
			}
			time.Sleep(d)
			if err := b.Holder.Close(t.Context()); err != nil {
				t.Error(err)
			}
			if held := b.heldInStore(); held != 0 {
				t.Errorf("closed after %v: %d held", d, held)
			}
			calls.Wait()
		})
	}
}

// Goal: a store that has stopped for good is not asked again. The leases last to
// their fences, nothing else is acquired, and Close is over at once.
func TestStoppedStore(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		lease, other := b.acquire(key), b.acquire("other")
		start := time.Now()
		b.store.put(func(context.Context, request, func() []tenure.Result) []tenure.Result {
			return []tenure.Result{{Err: &tenure.UnavailableError{Err: tenure.ErrStopped}}, {Err: &tenure.UnavailableError{Err: tenure.ErrStopped}}}
		})
		for _, err := range []error{second(b.Acquire(b.Context(), "new")), second(b.AcquireWait(b.Context(), "new")), other.Release(b.Context())} {
			if !errors.Is(err, tenure.ErrStopped) || time.Since(start) != 0 {
				t.Errorf("after %v: %v", time.Since(start), err)
			}
		}
		<-lease.Done()
		if lasted := time.Since(start); lasted != ttl-margin || !errors.Is(lease.Err(), tenure.ErrStopped) {
			t.Errorf("the lease ended after %v: %v", lasted, lease.Err())
		}
		asked := len(b.store.requests)
		time.Sleep(time.Hour)
		if n := len(b.store.requests) - asked; n != 0 {
			t.Errorf("the store was asked %d times more", n)
		}
	})
	inBubble(t, func(t *testing.T, b *bubble) {
		b.acquire(key)
		b.store.put(failing(release, &tenure.UnavailableError{Err: tenure.ErrStopped}))
		start := time.Now()
		if err := b.Close(b.Context()); !errors.Is(err, tenure.ErrStopped) || time.Since(start) != 0 {
			t.Errorf("closed after %v: %v", time.Since(start), err)
		}
		b.holders = nil // it is closed, and says so each time
	})
}

func second[T any](_ T, err error) error { return err }

// A logBuffer can be written and read at once.
type logBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.Write(p)
}

func (b *logBuffer) count(s string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return strings.Count(b.buf.String(), s)
}

// Goal: an operator reads what happened to the leases, in a few lines for an
// outage of many.
func TestLog(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		log := &logBuffer{}
		h := b.make(holder.Config{Replica: "replica-2", TTL: ttl, Logger: hclog.New(&hclog.LoggerOptions{Output: log})})
		for i, r := range h.AcquireMany(t.Context(), []string{"t-0", "t-1", "t-2"}) {
			if r.Err != nil {
				t.Fatal(i, r.Err)
			}
		}
		b.store.SetReachable(false)
		time.Sleep(2 * ttl)
		b.store.SetReachable(true)
		time.Sleep(ttl / 2)
		lost, _ := h.Lookup("t-0")
		b.store.Store.Release(t.Context(), tenure.ReleaseRequest{
			Owner: h.Owner(), Endings: []tenure.Ending{{Key: "t-0", Epoch: lost.Epoch()}},
		})
		time.Sleep(2 * ttl)
		for line, most := range map[string]int{
			"renewals get no answer":              1,
			"renewals are answered again":         1,
			"resumed leases":                      3,
			"lost a lease: key=t-0":               1,
			"released a lease that nobody served": 2,
		} {
			if n := log.count(line); n < 1 || n > most {
				t.Errorf("%q stands %d times in the log, want 1 to %d", line, n, most)
			}
		}
	})
}

// The figures tell how near a miss was, for a minute or two, and what was lost.
func TestMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := holdertest.NewStore(nil)
		h, err := holder.New(holder.Config{Store: store, Replica: "r", TTL: 10 * time.Second, Clock: tenure.MonotonicClock()})
		if err != nil {
			t.Fatal(err)
		}
		defer h.Close(context.Background())
		if _, err := h.Acquire(context.Background(), "k"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(30 * time.Second)
		quiet := metricOf(t, h, "tenure_holder_least_ttl_left_ratio")
		if quiet < "0.4" || quiet > "0.7" {
			t.Errorf("renewals in time leave %s of a TTL, want about half", quiet)
		}
		store.SetReachable(false)
		time.Sleep(9 * time.Second)
		store.SetReachable(true)
		time.Sleep(10 * time.Second)
		if got := metricOf(t, h, "tenure_holder_least_ttl_left_ratio"); got >= "0.2" {
			t.Errorf("after an outage of nearly a TTL the least is %s", got)
		}
		if got := metricOf(t, h, "tenure_holder_leases"); got != "1" {
			t.Errorf("%s leases", got)
		}
		time.Sleep(3 * time.Minute)
		if got := metricOf(t, h, "tenure_holder_least_ttl_left_ratio"); got < "0.4" {
			t.Errorf("minutes after the outage the least is still %s", got)
		}
	})
}

func metricOf(t *testing.T, h *holder.Holder, name string) string {
	t.Helper()
	var text bytes.Buffer
	if err := h.WriteMetrics(&text); err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(text.String()) {
		if value, ok := strings.CutPrefix(line, name+" "); ok {
			return strings.TrimSpace(value)
		}
	}
	t.Fatalf("no %s in\n%s", name, &text)
	return ""
}

func TestMassLossIsSummarized(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		log := &logBuffer{}
		h := b.make(holder.Config{Replica: "replica-2", TTL: ttl, Logger: hclog.New(&hclog.LoggerOptions{Output: log})})
		for i := range 500 {
			l, err := h.Acquire(t.Context(), fmt.Sprint(i))
			if err != nil {
				t.Fatal(err)
			}
			b.store.Store.Release(t.Context(), tenure.ReleaseRequest{Owner: h.Owner(), Endings: []tenure.Ending{{Key: l.Key(), Epoch: l.Epoch()}}})
		}
		time.Sleep(time.Minute)
		if lines, summaries := log.count("[WARN]"), log.count("leases=490"); lines != 11 || summaries != 1 {
			t.Errorf("%d warnings with %d summaries, want 11 with 1", lines, summaries)
		}
	})
}
