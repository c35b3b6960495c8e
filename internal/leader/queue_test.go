package leader

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/linger"
	"example.com/tenure/internal/machine"
)

// The waiter is one of a connection that is dead, which nobody has noticed.
// Its client asks again under the same id without waiting: it may yet be granted
// the key, in the very entry that would tell it held, and must not be told so.
func TestOwnPlaceInTheQueueIsNotHeld(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		g := b.must(acquire("k", "a", "1", time.Minute, 0))
		lost := b.submit(acquire("k", "b", "1", time.Minute, time.Hour))
		synctest.Wait()
		wantUnavailable(t, "a retry while the key is held", (<-b.submit(acquire("k", "b", "1", time.Minute, 0)))[0], true)
		for who, other := range map[string]*Request{
			"another owner": acquire("k", "c", "1", time.Minute, 0),
			"another id":    acquire("k", "b", "2", time.Minute, 0),
		} {
			if got := (<-b.submit(other))[0]; !errors.Is(got.Err, tenure.ErrHeld) {
				t.Errorf("%s got %+v, want held", who, got)
			}
		}

		land := b.inFlight(renew("k", "a", g.Record.Epoch, time.Minute))
		retry := b.submit(acquire("k", "b", "1", time.Minute, 0))
		released := b.submit(release("k", "a", g.Record.Epoch))
		land()
		<-released
		wantUnavailable(t, "a retry in the entry that grants its id the key", (<-retry)[0], true)
		granted := (<-lost)[0].Grant
		if again := b.must(acquire("k", "b", "1", time.Minute, 0)); again.Record.Epoch != granted.Record.Epoch || again.Record.Epoch != g.Record.Epoch+1 {
			t.Errorf("a later retry got %+v, and the place %+v, want epoch %d", again, granted, g.Record.Epoch+1)
		}
	})
}

// Here the client has given up, and released what its acquire may have got: the key
// does not go to its place in the queue, where nobody waits.
func TestReleasedRequestLeavesTheQueue(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		g := b.must(acquire("k", "a", "1", time.Minute, 0))
		lost := b.submit(acquire("k", "b", "1", time.Minute, time.Hour))
		synctest.Wait()
		next := b.submit(acquire("k", "c", "1", time.Minute, time.Hour))
		synctest.Wait()
		given := &Request{Commands: []fsm.Command{{Kind: fsm.Release, Key: "k", Owner: "b", RequestID: "1"}}}
		if got := (<-b.submit(given))[0]; !errors.Is(got.Err, tenure.ErrLost) {
			t.Errorf("the release got %+v", got)
		}
		wantUnavailable(t, "who had given up", (<-lost)[0], false)
		b.submit(release("k", "a", g.Record.Epoch))
		b.wantEpoch("the next", next, g.Record.Epoch+1)
	})
}

// Two attempts share a waiter, and the shorter one ends, once while the key is held
// and once in the entry that grants the waiter.
func TestWaitThatEndsBeforeItsTwinIsNotHeld(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		b.must(acquire("k", "a", "1", time.Minute, 0)) // ends in a minute
		long := b.submit(acquire("k", "b", "1", time.Minute, time.Hour))
		early := b.submit(acquire("k", "b", "1", time.Minute, time.Second))
		last := b.submit(acquire("k", "b", "1", time.Minute, time.Minute))
		start := time.Now()
		wantUnavailable(t, "the wait that ended", (<-early)[0], true)
		if waited := time.Since(start); waited != time.Second {
			t.Errorf("it ended after %v, want 1s", waited)
		}
		wantUnavailable(t, "the wait that ended with the tenure", (<-last)[0], true)
		b.wantEpoch("the place", long, 2)
	})
}

// A wait ends in the entry that proposes a retry of it which doesn't wait, and
// grants that one the key.
func TestWaitThatEndsBesideItsRetryIsNotHeld(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		g := b.must(acquire("k", "a", "1", time.Minute, 0))
		first := b.submit(acquire("k", "b", "1", time.Minute, time.Second))
		synctest.Wait()
		land := b.inFlight(renew("k", "a", g.Record.Epoch, time.Minute))
		time.Sleep(2 * time.Second)
		retry := b.submit(acquire("k", "b", "1", time.Minute, 0))
		b.submit(release("k", "a", g.Record.Epoch))
		land()
		wantUnavailable(t, "the wait that ended", (<-first)[0], true)
		b.wantEpoch("the retry", retry, g.Record.Epoch+1)
	})
}

// An acquire is queued behind a flood; meanwhile another comes to the key's
// queue, has the key and releases it. A retry of the first is not told held, by
// that other, before it is known what becomes of the first.
func TestRetryIsNotHeldBeforeTheFirstIsKnown(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		letGo := b.holdEntries()
		b.submit(&Request{}) // an entry in flight
		synctest.Wait()
		b.submit(batch(0, 2*maxCommands, fsm.Command{Kind: fsm.Acquire, Key: "flood-", Owner: "f", RequestID: "1", TTL: time.Minute}))
		first := b.submit(acquire("k", "b", "1", time.Minute, 0))
		letFloodGo := b.holdEntries()
		letGo()
		synctest.Wait()
		other := b.submit(acquire("k", "c", "1", time.Minute, time.Hour))
		retry := b.submit(acquire("k", "b", "1", time.Minute, 0))
		letOtherGo := b.holdEntries()
		letFloodGo()
		synctest.Wait()
		b.submit(release("k", "c", 1))
		b.releaseEntries()
		letOtherGo()
		b.wantEpoch("the one in the queue", other, 1)
		one, two := (<-first)[0], (<-retry)[0]
		if one.Err != nil || errors.Is(two.Err, tenure.ErrHeld) {
			t.Errorf("the first got %+v, and its retry was told %v", one, two.Err)
		}
	})
}

// A caller that goes is told 'not applied' only if no other request under its id
// stands in a queue.
func TestCallerThatGoesMayHaveAPlaceStill(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		b.must(acquire("k", "a", "1", time.Minute, 0))
		one, two := acquire("k", "b", "1", time.Minute, time.Hour), acquire("k", "b", "1", time.Minute, time.Hour)
		b.submit(one)
		b.submit(two)
		synctest.Wait()
		wantUnavailable(t, "the first to go", b.s.End(one, context.Canceled)[0], true)
		wantUnavailable(t, "the last to go", b.s.End(two, context.Canceled)[0], false)
	})
}

// What is told of a tenure that refused an acquire is what refused it, also when
// it is released later in the same entry: there is no queue to blame.
func TestHeldTellsOfTheTenureThatRefused(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		g := b.must(acquire("k", "a", "1", time.Minute, 0))
		waited := b.submit(acquire("k", "b", "1", time.Minute, time.Second))
		synctest.Wait()
		land := b.inFlight(renew("k", "a", g.Record.Epoch, time.Minute))
		time.Sleep(2 * time.Second)
		released := b.submit(release("k", "a", g.Record.Epoch))
		land()
		<-released
		var held *tenure.HeldError
		if got := (<-waited)[0]; !errors.As(got.Err, &held) || !held.Record.Held || held.Record.Owner != "a" {
			t.Errorf("the waiter got %v, want held by a", got.Err)
		}
	})
}

// An acquire is refused, and the tenure that refused it is released behind it in
// the same entry, which renewals had filled up to the acquires' part.
func TestHeldTellsOfATenureThatIsReleasedBehindIt(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		g := b.must(acquire("k", "a", "1", time.Minute, 0))
		renewals := &Request{}
		c := renew("k", "a", g.Record.Epoch, time.Minute).Commands[0]
		translated := fsm.Command{Number: fsm.Number{Slot: 1, Serial: 1}}
		for range maxBytes / 4 * 3 / size(&translated) {
			renewals.Commands = append(renewals.Commands, c)
		}
		land := b.inFlight(&Request{})
		b.submit(renewals)
		asked := b.submit(acquire("k", "b", "1", time.Minute, 0))
		released := b.submit(release("k", "a", g.Record.Epoch))
		before := b.proposed()
		land()
		<-released
		var held *tenure.HeldError
		if got := (<-asked)[0]; !errors.As(got.Err, &held) || !held.Record.Held || held.Record.Owner != "a" || held.Remaining != 0 {
			t.Errorf("the acquire got %+v, want held by a for no time", got.Err)
		}
		if n := b.proposed() - before; n != 2 {
			t.Errorf("there were %d entries, want the one in flight and one more", n)
		}
	})
}

// Batches of renewals wait for each other, no longer than a small part of their
// TTL, and for nothing that somebody waits for.
func TestBatchesOfRenewalsShareAnEntry(t *testing.T) {
	for _, c := range []struct {
		name    string
		batch   int
		ttl     time.Duration
		between func(b *bench) // happens 1 ms after the first batch has come
		entries int
		took    time.Duration // for the first batch
	}{
		{"two batches", 100, time.Minute, func(*bench) {}, 1, linger.Max},
		{"a short TTL", 100, 2500 * time.Millisecond, func(*bench) {}, 1, 10 * time.Millisecond},
		{"an acquire takes them along", 100, time.Minute, func(b *bench) { b.must(acquire("k", "o", "1", time.Minute, 0)) }, 2, time.Millisecond},
		{"few do not wait", linger.MinBatch - 1, time.Minute, func(*bench) {}, 2, 0},
		{"enough do not wait", lingerQueue, time.Minute, func(*bench) {}, 2, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBench(t)
				first, second := b.keeper("a", c.batch, c.ttl), b.keeper("b", c.batch, c.ttl)
				before, start := b.proposed(), time.Now()
				answer := b.submit(first)
				time.Sleep(time.Millisecond)
				c.between(b)
				again := b.submit(second)
				if r := (<-answer)[0]; r.Err != nil {
					t.Fatal(r.Err)
				}
				if took := time.Since(start); took != max(c.took, time.Millisecond) {
					t.Errorf("the first batch was answered after %v, want %v", took, c.took)
				}
				<-again
				if n := b.proposed() - before; n != c.entries {
					t.Errorf("%d entries, want %d", n, c.entries)
				}
			})
		})
	}
}

// A batch with a release in it does not wait.
func TestReleasesDoNotLinger(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		batch := b.keeper("a", 100, time.Minute)
		batch.Commands[99].Kind = fsm.Release
		start := time.Now()
		<-b.submit(batch)
		if took := time.Since(start); took != 0 {
			t.Errorf("answered after %v, want at once", took)
		}
	})
}

func TestExpiryHandsOverByTimer(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		b.must(acquire("k", "a", "1", 10*time.Second, 0))
		start := time.Now()
		got := (<-b.submit(acquire("k", "b", "1", time.Second, time.Hour)))[0]
		if waited := time.Since(start); got.Err != nil || waited != 10*time.Second {
			t.Errorf("granted after %v: %+v, want after the TTL of 10s", waited, got)
		}
	})
}

// The second in the queue must not wait for the expiry of a tenure that is over
// already: the head's own TTL is shorter.
func TestEachTenureOfAQueueExpiresOnItsOwn(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		g := b.must(acquire("k", "a", "1", time.Minute, 0))
		first := b.submit(acquire("k", "b", "1", time.Second, time.Hour))
		second := b.submit(acquire("k", "c", "1", time.Second, time.Hour))
		synctest.Wait()
		b.must(release("k", "a", g.Record.Epoch))
		<-first
		start := time.Now()
		if got := (<-second)[0]; got.Err != nil || time.Since(start) != time.Second {
			t.Errorf("granted after %v: %+v, want after the head's TTL of 1s", time.Since(start), got)
		}
	})
}

func TestRenewalsKeepTheQueueWaiting(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		g := b.must(acquire("k", "a", "1", time.Second, 0))
		waiting := b.submit(acquire("k", "b", "1", time.Second, 5*time.Second))
		for range 20 {
			time.Sleep(500 * time.Millisecond)
			b.must(renew("k", "a", g.Record.Epoch, time.Second))
		}
		got := (<-waiting)[0]
		var held *tenure.HeldError
		if !errors.As(got.Err, &held) || held.Record.Owner != "a" || held.Remaining <= 0 {
			t.Errorf("the waiter got %+v, want held by a with time left", got)
		}
	})
}

func TestQueueIsFirstComeFirstServed(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		g := b.must(acquire("k", "holder", "1", time.Minute, 0))
		var order []string
		var mu sync.Mutex
		var wg sync.WaitGroup
		for i := range 20 {
			owner := fmt.Sprintf("w%02d", i)
			wait := b.submit(acquire("k", owner, "1", time.Minute, time.Hour))
			synctest.Wait()
			wg.Go(func() {
				got := (<-wait)[0]
				mu.Lock()
				order = append(order, owner)
				mu.Unlock()
				b.must(release("k", owner, got.Grant.Record.Epoch))
			})
		}
		if refused := (<-b.submit(acquire("k", "pusher", "1", time.Minute, 0)))[0]; !errors.Is(refused.Err, tenure.ErrHeld) {
			t.Errorf("an acquire that doesn't wait got %+v, want held: there is a line", refused)
		}
		b.must(release("k", "holder", g.Record.Epoch))
		wg.Wait()
		for i, owner := range order {
			if owner != fmt.Sprintf("w%02d", i) {
				t.Fatalf("order %v", order)
			}
		}
		if n := b.s.Waiting(); n != 0 {
			t.Errorf("%d still wait", n)
		}
	})
}

func TestCancelledWaiterLeavesAtOnce(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		g := b.must(acquire("k", "a", "1", time.Minute, 0))
		gone := acquire("k", "b", "1", time.Minute, time.Hour)
		b.submit(gone)
		next := b.submit(acquire("k", "c", "1", time.Minute, time.Hour))
		synctest.Wait()
		wantUnavailable(t, "the cancelled waiter", b.s.End(gone, context.Canceled)[0], false)
		if n := b.s.Waiting(); n != 1 {
			t.Errorf("%d wait, want 1", n)
		}
		b.must(release("k", "a", g.Record.Epoch))
		if got := (<-next)[0]; got.Err != nil || got.Grant.Record.Owner != "c" {
			t.Errorf("the next in the queue got %+v", got)
		}
	})
}

// A retry under the same id joins its waiter; one whose command made the tenure
// is answered from an entry of its own.
func TestSameRequestHasOnePlace(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		g := b.must(acquire("k", "a", "1", time.Minute, 0))
		first := b.submit(acquire("k", "b", "1", time.Minute, time.Hour))
		retry := b.submit(acquire("k", "b", "1", time.Minute, time.Hour))
		synctest.Wait()
		if n := b.s.Waiting(); n != 1 {
			t.Fatalf("%d places, want 1", n)
		}
		b.must(release("k", "a", g.Record.Epoch))
		one, two := (<-first)[0].Grant, (<-retry)[0].Grant
		if one != two {
			t.Errorf("the place gave %+v and %+v", one, two)
		}
		late := b.must(acquire("k", "b", "1", time.Minute, time.Hour))
		if late.Record.Epoch != one.Record.Epoch || late.Index <= one.Index {
			t.Errorf("a later retry got %+v, want epoch %d from a newer entry than %d", late, one.Record.Epoch, one.Index)
		}
	})
}

// A takeover that lost to a renewal, which got into the log first, leaves its
// waiter at the head.
func TestHeadThatLostToARenewalStaysTheHead(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		g := b.must(acquire("k", "a", "1", time.Second, 0))
		wait := b.submit(acquire("k", "b", "1", time.Minute, time.Hour))
		behind := b.submit(acquire("k", "c", "1", time.Minute, time.Hour))
		synctest.Wait()
		stolen := false
		b.mu.Lock()
		b.between = func(uint64) {
			if stolen {
				return
			}
			stolen = true
			data, _ := fsm.AppendEntry(nil, []fsm.Command{{Kind: fsm.Renew, Key: "k", Owner: "a", Epoch: g.Record.Epoch, TTL: time.Second}})
			b.machine.Apply(machine.Entry{Index: b.index, Term: 1, Data: data})
			b.index++
		}
		b.mu.Unlock()
		start := time.Now()
		got := (<-wait)[0]
		if got.Err != nil || time.Since(start) != 2*time.Second {
			t.Errorf("granted after %v: %+v, want after both TTLs", time.Since(start), got)
		}
		select {
		case r := <-behind:
			t.Errorf("the second in the queue got %+v", r)
		default:
		}
	})
}

func TestEndOfLeadershipAnswersAllAtOnce(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		b.must(acquire("k", "a", "1", time.Minute, 0))
		waiting := b.submit(acquire("k", "b", "1", time.Minute, time.Hour))
		synctest.Wait()
		letGo := b.holdEntries()
		inFlight := b.submit(acquire("x", "a", "1", time.Minute, 0))
		synctest.Wait()
		queued := b.submit(acquire("y", "a", "1", time.Minute, 0))
		synctest.Wait()
		b.stop()
		for name, want := range map[string]struct {
			got   <-chan []tenure.Result
			maybe bool
		}{"waiting": {waiting, false}, "in flight": {inFlight, true}, "queued": {queued, false}} {
			wantUnavailable(t, name, (<-want.got)[0], want.maybe)
		}
		letGo()
	})
}

// What Raft surely refused was not applied, and waiters stay in their queues.
func TestRefusedEntryKeepsTheQueue(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		g := b.must(acquire("k", "a", "1", time.Second, 0))
		waiting := b.submit(acquire("k", "b", "1", time.Minute, time.Hour))
		synctest.Wait()
		refusals := 0
		b.mu.Lock()
		b.refuse = func() *Outcome {
			if refusals++; refusals <= 5 {
				return &Outcome{Err: errors.New("not now")}
			}
			return nil
		}
		b.mu.Unlock()
		b.wantEpoch("the waiter", waiting, g.Record.Epoch+1)
		if refusals < 6 {
			t.Errorf("only %d entries were refused", refusals)
		}
	})
}

func TestWaitThatEndsIsHeldAfterAnEntryConfirmedIt(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		b.must(acquire("k", "a", "1", time.Minute, 0))
		start, before := time.Now(), b.proposed()
		got := (<-b.submit(acquire("k", "b", "1", time.Minute, 3*time.Second)))[0]
		if !errors.Is(got.Err, tenure.ErrHeld) || time.Since(start) != 3*time.Second {
			t.Errorf("after %v: %+v, want held after 3s", time.Since(start), got)
		}
		if b.proposed() == before {
			t.Error("no entry confirmed that the key is held")
		}
	})
}
