package nemesis

import (
	"slices"
	"sync"

	"example.com/tenure/jepsen-lite/plan"
)

// activeFaults keeps conflicting faults apart. A plan alone cannot, because healing
// a fault can take longer than planned.
type activeFaults struct {
	plan *plan.Plan

	mu     sync.Mutex
	faults []*plan.Fault
}

// add marks f active, or returns an active fault that conflicts with it.
func (a *activeFaults) add(f *plan.Fault) (conflict *plan.Fault) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, other := range a.faults {
		if a.plan.Conflict(f, other) {
			return other
		}
	}
	a.faults = append(a.faults, f)
	return nil
}

func (a *activeFaults) remove(f *plan.Fault) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.faults = slices.DeleteFunc(a.faults, func(other *plan.Fault) bool { return other == f })
}
