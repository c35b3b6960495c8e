package fleet_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/fleet"
)

func TestReopenThatSucceedsTooLate(t *testing.T) {
	var slow atomic.Bool
	var closes atomic.Int32
	inWorld(t, 1, 1, func(w *world) {
		w.hangs, w.change = true, func(c *fleet.Config[*book]) {
			closeBook := c.Close
			c.OpenTimeout, c.Close = 3*time.Second, func(b *book) error { closes.Add(1); return closeBook(b) }
			beforeOpen(func(_, _ string) error {
				if slow.Swap(false) {
					time.Sleep(4 * time.Second)
				}
				return nil
			})(c)
		}
	}, func(w *world, all []*replica) {
		slow.Store(true)
		_ = all[0].use(w.names[0], func(context.Context, *book) error { return fleet.ErrBroken })
		time.Sleep(time.Minute)
		all[0].expect(w.names[0], 200)
		if w.count() != 3 || closes.Load() != 2 {
			t.Errorf("%d calls of Open, and %d of Close", w.count(), closes.Load())
		}
	})
}
