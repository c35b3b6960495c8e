package holder_test

import (
	"errors"
	"testing"
	"time"

	"example.com/tenure"
)

// A repeated hand-over message must not open a second gate on a tenure that the first
// lease may release, nor release the tenure behind the first gate.
func TestCollectTwice(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bubble) {
		given, err := b.another("replica-2").Acquire(t.Context(), key)
		if err != nil {
			t.Fatal(err)
		}
		next := b.Successor()
		if err := given.ReleaseTo(t.Context(), next); err != nil {
			t.Fatal(err)
		}
		lease, err := b.Collect(t.Context(), key, next.RequestID)
		if err != nil {
			t.Fatal(err)
		}
		refused := func(when string) {
			_, err := b.Collect(b.within(time.Second), key, next.RequestID)
			time.Sleep(time.Second)
			if r := b.store.Get(key).Record; !errors.Is(err, tenure.ErrLost) || !r.Held {
				t.Errorf("a second Collect %s: %v, record %+v", when, err, r)
			}
		}
		refused("while the lease is held")
		b.store.put(failing(release, &tenure.UnavailableError{MaybeApplied: true, Reason: "no response"}))
		if err := lease.Release(b.within(time.Second)); err == nil {
			t.Error("released without a response")
		}
		b.store.put(nil)
		refused("after a release without a response")
	})
}
