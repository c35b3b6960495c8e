package holder_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
)

// Goal: who waits queues behind its own holder, too: behind the lease,
// and behind those that wait already. Each tenure has a handle of its own.
func TestWaitBehindOneself(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		lease := b.acquire(key)
		got := make(chan *holder.Lease)
		for range 3 {
			go func() {
				next, err := b.AcquireWait(b.Context(), key)
				if err != nil {
					t.Error(err)
				}
				got <- next
			}()
			synctest.Wait()
		}
		for range 3 {
			time.Sleep(2 * ttl)
			if err := lease.Release(b.Context()); err != nil {
				t.Fatal(err)
			}
			next := <-got
			if next.Epoch() != lease.Epoch()+1 || next.AssertHeld() != nil || lease.AssertHeld() == nil {
				t.Fatalf("epoch %d: %v, after %d: %v", next.Epoch(), next.AssertHeld(), lease.Epoch(), lease.AssertHeld())
			}
			if at, ok := b.Lookup(key); !ok || at != next {
				t.Errorf("the live handle is %v", at)
			}
			lease = next
		}
	})
}

// Goal: a tenure that was lost to one's own next one is lost, whoever hears of it
// first.
func TestWaitBehindOnesLostTenure(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		lease := b.acquire(key)
		b.store.put(func(ctx context.Context, r request, send func() []tenure.Result) []tenure.Result {
			if r.op == renew && r.epochs[0] == lease.Epoch() {
				return silence(ctx, r, send)
			}
			return send()
		})
		next, err := b.AcquireWait(b.Context(), key)
		if err != nil || next.Epoch() != lease.Epoch()+1 || next.AssertHeld() != nil {
			t.Fatalf("got %v, %v", next, err)
		}
		if !errors.Is(lease.Err(), tenure.ErrLost) {
			t.Errorf("the lease before it: %v", lease.Err())
		}
	})
}

// hold has another replica hold the key for d from now.
func (b *bubble) hold(key string, d time.Duration) {
	b.Helper()
	lease, err := b.another("replica-2").Acquire(b.Context(), key)
	if err != nil {
		b.Fatal(err)
	}
	time.AfterFunc(d, func() {
		if err := lease.Release(context.Background()); err != nil {
			b.Error(err)
		}
	})
}

// Goal: a grant that was waited for for long is confirmed by a renewal, and
// the fence counts from before that: it lies in the future on return.
func TestWaitIsConfirmed(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		b.hold(key, 10*ttl)
		before := len(b.store.sent(renew))
		lease, err := b.AcquireWait(t.Context(), key)
		if err != nil {
			t.Fatal(err)
		}
		if lease.Remaining() != ttl-margin || lease.Epoch() != 2 {
			t.Errorf("epoch %d, %v remain", lease.Epoch(), lease.Remaining())
		}
		if n := len(b.store.sentFor(renew, key, 2)); n != 1 || before > len(b.store.sent(renew)) {
			t.Errorf("%d renewals", n)
		}
	})
}

// Goal: with at least half of the usable time left, nobody waits for a
// confirmation, and the fence counts from before the wait. The renewal that is due
// by then is none: it runs beside the lease that was returned.
func TestShortWaitIsNotConfirmed(t *testing.T) {
	const answer = time.Second // what a renewal of the new tenure takes
	for _, c := range []struct {
		waited    time.Duration
		confirmed bool
	}{{0, false}, {(ttl - margin) / 2, false}, {(ttl-margin)/2 + 1, true}} {
		t.Run(c.waited.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T, b *bubble) {
				b.hold(key, c.waited)
				b.store.put(func(_ context.Context, r request, send func() []tenure.Result) []tenure.Result {
					if r.op == renew && r.epochs[0] == 2 {
						time.Sleep(answer)
					}
					return send()
				})
				began := time.Now()
				lease, err := b.AcquireWait(t.Context(), key)
				if err != nil {
					t.Fatal(err)
				}
				took, remain := c.waited, ttl-margin-c.waited
				if c.confirmed {
					took, remain = c.waited+answer, ttl-margin-answer
				}
				if got := time.Since(began); got != took {
					t.Errorf("it took %v, want %v", got, took)
				}
				if got := lease.Remaining(); got != remain {
					t.Errorf("%v remain, want %v", got, remain)
				}
			})
		})
	}
}

// Goal: if the tenure is lost before it is confirmed, the holder queues again,
// under another request id.
func TestConfirmationLost(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		b.hold(key, ttl)
		spoiled := false
		b.store.put(func(_ context.Context, r request, send func() []tenure.Result) []tenure.Result {
			if r.op == renew && r.epochs[0] == 2 && !spoiled {
				spoiled = true
				b.store.Store.Release(context.Background(), tenure.ReleaseRequest{
					Owner:   b.Owner(),
					Endings: []tenure.Ending{{Key: key, Epoch: 2}},
				})
			}
			return send()
		})
		lease, err := b.AcquireWait(t.Context(), key)
		if err != nil || lease.Epoch() != 3 || lease.AssertHeld() != nil {
			t.Errorf("got %+v, %v", lease, err)
		}
		if n := len(b.store.sent(acquire)); n != 3 { // theirs, and two of ours
			t.Errorf("%d acquires", n)
		}
	})
}

// Goal: a confirmation that gets no answer is tried again, and when the
// context ends the tenure is handed back.
func TestConfirmationUnanswered(t *testing.T) {
	unavailable := failing(renew, &tenure.UnavailableError{Reason: "no leader"})
	inBubble(t, func(t *testing.T, b *bubble) {
		b.hold(key, ttl)
		time.AfterFunc(ttl-1, func() { b.store.put(unavailable) })
		time.AfterFunc(ttl+time.Second, func() { b.store.put(nil) })
		lease, err := b.AcquireWait(t.Context(), key)
		if err != nil || lease.Epoch() != 2 || lease.Remaining() != ttl-margin {
			t.Errorf("got %+v, %v", lease, err)
		}
	})
	inBubble(t, func(t *testing.T, b *bubble) {
		b.hold(key, ttl)
		time.AfterFunc(ttl-1, func() { b.store.put(unavailable) })
		_, err := b.AcquireWait(b.within(ttl+time.Second), key)
		if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, tenure.ErrUnavailable) {
			t.Errorf("got %v", err)
		}
		time.Sleep(time.Second)
		if b.store.Get(key).Record.Held {
			t.Error("the tenure stayed behind")
		}
	})
}

// Goal: confirmations that take longer than a grant lasts are given up.
func TestConfirmationEaten(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		b.hold(key, ttl)
		time.AfterFunc(ttl-1, func() { b.store.put(later(ttl)) })
		start := time.Now()
		lease, err := b.AcquireWait(t.Context(), key)
		if lease != nil || !errors.Is(err, tenure.ErrLost) {
			t.Errorf("got %v, %v", lease, err)
		}
		if took := time.Since(start); took > 5*ttl {
			t.Errorf("it took %v", took)
		}
		b.store.put(nil)
		time.Sleep(ttl)
		if b.store.Get(key).Record.Held {
			t.Error("the tenure stayed behind")
		}
	})
}

// Goal: a wait that was cancelled leaves the line, and says so.
func TestWaitCancelled(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		b.hold(key, ttl)
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		start := time.Now()
		_, err := b.AcquireWait(ctx, key)
		if !errors.Is(err, context.Canceled) || time.Since(start) != time.Second {
			t.Errorf("after %v: %v", time.Since(start), err)
		}
		time.Sleep(ttl)
		if b.store.Get(key).Record.Held {
			t.Error("who left the line was granted the key")
		}
	})
}

var heldBySomebody = &tenure.HeldError{Record: tenure.Record{Key: key, Owner: "somebody", Epoch: 9, Held: true}}

// Goal: a wait that was cancelled after an answer tells both.
func TestWaitCancelledAfterAnAnswer(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		b.store.put(failing(acquire, heldBySomebody))
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		if _, err := b.AcquireWait(ctx, key); !errors.Is(err, context.Canceled) || !errors.Is(err, tenure.ErrHeld) {
			t.Errorf("got %v", err)
		}
	})
}

// Goal: a wait goes on over an outage, and over a store that refuses although
// it should have waited, without spinning.
func TestWaitGoesOn(t *testing.T) {
	for name, c := range map[string]struct {
		err   error
		newID bool // for each ask
	}{
		"unavailable": {&tenure.UnavailableError{Reason: "no leader"}, false},
		"held early":  {heldBySomebody, false},
		"lost":        {&tenure.LostError{Key: key, RequestID: "x"}, true},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, b *bubble) {
				b.store.put(failing(acquire, c.err))
				time.AfterFunc(time.Minute, func() { b.store.put(nil) })
				if _, err := b.AcquireWait(t.Context(), key); err != nil {
					t.Error(err)
				}
				if n := len(b.store.sent(acquire)); n > 120 {
					t.Errorf("%d requests in a minute", n)
				}
				if asks := b.store.sent(acquire); (asks[0].ids[0] != asks[1].ids[0]) != c.newID {
					t.Errorf("request ids %q, %q", asks[0].ids, asks[1].ids)
				}
			})
		})
	}
}

// Goal: a wait of days is more than one ask, and never more than the store
// allows.
func TestWaitLongerThanAnAskMay(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		theirs, err := b.make(holder.Config{Replica: "replica-2", TTL: tenure.DefaultLargestTTL}).Acquire(t.Context(), key)
		if err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(50*time.Hour, func() { _ = theirs.Release(context.Background()) })
		start := time.Now()
		if _, err := b.AcquireWait(b.within(100*time.Hour), key); err != nil {
			t.Fatal(err)
		}
		if waited := time.Since(start); waited > 50*time.Hour+5*time.Second {
			t.Errorf("waited %v", waited)
		}
	})
}

// Goal: what was collected in vain is not collected again: the release of what the
// first attempt may have got can arrive at any time, and would let somebody else in
// beside an open gate.
func TestCollectAgain(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		before, err := b.another("replica-2").Acquire(t.Context(), key)
		if err != nil {
			t.Fatal(err)
		}
		next := b.Successor()
		if _, err := b.Collect(b.within(time.Second), key, next.RequestID); err == nil {
			t.Fatal("collected what nobody released")
		}
		if err := before.ReleaseTo(t.Context(), next); err != nil {
			t.Fatal(err)
		}
		if lease, err := b.Collect(b.within(ttl), key, next.RequestID); !errors.Is(err, tenure.ErrLost) {
			t.Errorf("collected %v, %v", lease, err)
		}
	})
}

// The check of waits comes 10 s after an acquire, and here 1 ns before a lease is due to be released.
func TestCheckOfWaitsDelaysNoDeadline(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		lease := b.acquire(key)
		time.Sleep(time.Nanosecond)
		if _, err := lease.Forget(t.Context()); err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		<-lease.Done()
		if took := time.Since(start); took != ttl {
			t.Errorf("released after %v, want %v", took, ttl)
		}
	})
}
