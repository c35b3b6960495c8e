package fleet_test

import (
	"runtime"
	"testing"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/internal/longtest"
)

// Equal fixed lists are compared by their digests, so they cost no more than a list that is never read again.
func TestIdleFixedListCostsNoMoreThanAPolledOne(t *testing.T) {
	longtest.Require(t)
	allocated := func(tenants func(*world) fleet.Tenants) (bytes uint64) {
		inWorld(t, 3, 10_000, func(w *world) {
			w.change = func(c *fleet.Config[*book]) { c.Tenants = tenants(w) }
		}, func(w *world, _ []*replica) {
			time.Sleep(time.Minute)
			w.spread(3)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			time.Sleep(5 * time.Minute)
			runtime.ReadMemStats(&after)
			bytes = after.TotalAlloc - before.TotalAlloc
		})
		return bytes
	}
	fixed := allocated(func(w *world) fleet.Tenants { return fleet.Fixed(w.names...) })
	polled := allocated(func(w *world) fleet.Tenants { return fleet.Poll(24*time.Hour, w.list) })
	t.Logf("five idle minutes allocate %d kB with Fixed, and %d kB with Poll", fixed>>10, polled>>10)
	if fixed > polled+polled/20 {
		t.Error("the fixed list costs more")
	}
}
