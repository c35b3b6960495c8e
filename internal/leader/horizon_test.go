package leader

import (
	"errors"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
)

// A fixedArbiter exempts the owner "marked".
type fixedArbiter time.Duration

func (a fixedArbiter) Horizon(string) time.Duration { return time.Duration(a) }
func (fixedArbiter) Exempt(_, owner string) bool    { return owner == "marked" }

// limit gives all later entries a horizon.
func (b *bench) limit(horizon time.Duration) {
	b.s.mu.Lock()
	defer b.s.mu.Unlock()
	b.s.cfg.Arbiter = fixedArbiter(horizon)
}

func TestAcquireBeyondTheHorizonLeavesTheKeyFree(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		b.limit(time.Minute)
		wantUnavailable(t, "a long acquire", (<-b.submit(acquire("k", "a", "1", time.Minute+time.Millisecond, 0)))[0], false)
		if got := (<-b.submit(acquire("k", "a", "1", 2*time.Hour, 0)))[0]; !errors.Is(got.Err, tenure.ErrInvalid) {
			t.Errorf("an acquire above the largest TTL got %+v", got)
		}
		b.wantEpoch("an acquire at the horizon", b.submit(acquire("k", "b", "1", time.Minute, 0)), 1)
		b.must(acquire("other", "marked", "1", time.Hour, 0))
	})
}

func TestWaiterIsCheckedWhenItsTurnComes(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		b.must(acquire("k", "marked", "1", time.Minute, 0))
		first := b.submit(acquire("k", "a", "1", time.Minute, time.Hour))
		second := b.submit(acquire("k", "b", "1", time.Second, time.Hour))
		time.Sleep(time.Second)
		b.limit(time.Second)
		b.must(release("k", "marked", 1))
		wantUnavailable(t, "the first waiter", (<-first)[0], false)
		b.wantEpoch("the second waiter", second, 2)
	})
}

func TestWithheldRenewalKeepsTheTenure(t *testing.T) {
	for name, repeat := range map[string]func() *Request{
		"renewal":          func() *Request { return renew("k", "a", 1, time.Minute) },
		"shorter renewal":  func() *Request { return renew("k", "a", 1, time.Second) },
		"repeated acquire": func() *Request { return acquire("k", "a", "1", time.Minute, 0) },
		"brief renewal": func() *Request {
			req := renew("k", "a", 1, time.Minute)
			req.Brief = true
			return req
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, b *bench) {
				b.must(acquire("k", "a", "1", time.Minute, 0))
				b.limit(30 * time.Second)
				for range 3 {
					time.Sleep(40 * time.Second)
					results := <-b.submit(repeat())
					if len(results) != 1 {
						t.Fatal("the renewal was confirmed")
					}
					wantUnavailable(t, "the holder", results[0], true)
				}
				if got := (<-b.submit(acquire("k", "marked", "1", time.Minute, 0)))[0]; !errors.Is(got.Err, tenure.ErrHeld) {
					t.Errorf("a rival got %+v", got)
				}
				b.limit(time.Minute)
				b.wantEpoch("the holder", b.submit(renew("k", "a", 1, time.Minute)), 1)
			})
		})
	}
}

// The state before the entry has a short TTL, but the response to the second renewal has the long one.
func TestTTLThatRisesWithinAnEntryIsWithheld(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		b.must(acquire("k", "a", "1", time.Second, 0))
		b.limit(30 * time.Second)
		both := &Request{Commands: []fsm.Command{renew("k", "a", 1, time.Minute).Commands[0], renew("k", "a", 1, time.Second).Commands[0]}}
		for _, got := range <-b.submit(both) {
			wantUnavailable(t, "the holder", got, true)
		}
	})
}
