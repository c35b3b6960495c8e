package holder_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
)

// sharedPeriod is the longest time between two renewals, of small holders and of large ones.
const sharedPeriod = ttl / 3 * 15 / 16

// smallHolders starts n holders with one lease each, one after the other during a period.
func (b *bubble) smallHolders(n int) (leases []*holder.Lease) {
	for i := range n {
		name := fmt.Sprint("small-", i)
		h := b.make(holder.Config{Replica: name, TTL: ttl, Margin: margin, Clock: tenure.MonotonicClock()})
		lease, err := h.Acquire(b.Context(), name)
		if err != nil {
			b.Fatal(err)
		}
		leases = append(leases, lease)
		time.Sleep(ttl / 3 / time.Duration(n))
	}
	return leases
}

// renewalsDuring counts the renewals that are sent at each instant of the next d.
func (b *bubble) renewalsDuring(d time.Duration) (byInstant map[time.Time]int, total int) {
	synctest.Wait()
	skip := len(b.store.sent(renew))
	time.Sleep(d)
	synctest.Wait()
	byInstant = make(map[time.Time]int)
	for _, r := range b.store.sent(renew)[skip:] {
		byInstant[r.at]++
		total++
	}
	return byInstant, total
}

// queueing handles one renewal at a time, and takes d for each.
func queueing(d time.Duration) func(context.Context, request, func() []tenure.Result) []tenure.Result {
	var mu sync.Mutex
	var free time.Time
	return func(_ context.Context, _ request, send func() []tenure.Result) []tenure.Result {
		mu.Lock()
		wait := max(time.Until(free), 0) + d
		free = time.Now().Add(wait)
		mu.Unlock()
		time.Sleep(wait)
		return send()
	}
}

func TestSmallHoldersRenewAtOneInstant(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		b.smallHolders(20)
		time.Sleep(4 * ttl)
		if byInstant, total := b.renewalsDuring(12 * sharedPeriod); len(byInstant) != 12 || total != 12*20 {
			t.Errorf("%d renewals at %d instants in 12 periods", total, len(byInstant))
		}
	})
}

func TestHoldersThatStartTogetherRenewApart(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		for i := range 100 {
			h := b.make(holder.Config{Replica: fmt.Sprint("small-", i), TTL: ttl, Margin: margin, Clock: tenure.MonotonicClock()})
			if _, err := h.Acquire(t.Context(), h.Owner()); err != nil {
				t.Fatal(err)
			}
		}
		if byInstant, total := b.renewalsDuring(sharedPeriod); len(byInstant) < 20 || total != 100 {
			t.Errorf("%d first renewals at %d instants", total, len(byInstant))
		}
	})
}

func TestLargerBatchesKeepMoreInstants(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		for i := range 40 {
			h := b.make(holder.Config{Replica: fmt.Sprint("larger-", i), TTL: ttl, Margin: margin, Clock: tenure.MonotonicClock()})
			var keys []string
			for k := range 256 {
				keys = append(keys, fmt.Sprint(i, "/", k))
			}
			h.AcquireMany(t.Context(), keys)
			time.Sleep(sharedPeriod / 40)
		}
		time.Sleep(3 * ttl)
		if byInstant, total := b.renewalsDuring(sharedPeriod); len(byInstant) != 2 || total != 40 {
			t.Errorf("%d renewals at %d instants in a period", total, len(byInstant))
		}
	})
}

func TestCrowdedInstantIsSplit(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		const holders = 100
		b.smallHolders(holders)
		time.Sleep(4 * ttl)
		b.store.put(queueing(8 * time.Millisecond))
		time.Sleep(6 * ttl)
		byInstant, total := b.renewalsDuring(12 * sharedPeriod)
		if total > 12*holders*5/4 {
			t.Errorf("%d renewals in 12 periods", total)
		}
		for at, n := range byInstant {
			if n > holders/4 {
				t.Errorf("%d of %d holders renewed at %v", n, holders, at)
			}
		}
	})
}

// An outage that begins just before the shared instant delays every holder's renewal.
func TestOutageAtTheSharedInstantClosesNoGate(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		leases := b.smallHolders(20)
		time.Sleep(4 * ttl)
		sent := b.store.sent(renew)
		time.Sleep(time.Until(sent[len(sent)-1].at.Add(sharedPeriod - time.Millisecond)))
		b.store.put(silence)
		time.AfterFunc(ttl/4, func() { b.store.put(nil) })
		for range 200 {
			time.Sleep(ttl / 100)
			for _, l := range leases {
				if err := l.AssertHeld(); err != nil {
					t.Fatal(err)
				}
			}
		}
	})
}

// The wall clock is read once, so its distance from the holder's clock can have any value.
func TestWrongWallClockDelaysNoRenewal(t *testing.T) {
	for _, rate := range []float64{0.95, 1, 1.05} {
		inBubble(t, func(t *testing.T, b *bubble) {
			clock := &skewedClock{rate: rate, start: time.Now().Add(-1234567 * time.Millisecond)}
			h := b.make(holder.Config{Replica: "skewed", TTL: ttl, Margin: margin, Clock: clock})
			lease, err := h.Acquire(t.Context(), key)
			if err != nil {
				t.Fatal(err)
			}
			for range 60 * 32 {
				time.Sleep(sharedPeriod / 32)
				if left := lease.Remaining(); left < ttl-margin-sharedPeriod-time.Millisecond {
					t.Fatalf("at the rate %v, only %v remain", rate, left)
				}
			}
			if n := len(b.store.sent(renew)); n > 66 {
				t.Errorf("at the rate %v, %d renewals in 60 periods", rate, n)
			}
		})
	}
}
