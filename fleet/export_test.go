package fleet

import "reflect"

// Sizes counts the entries that a replica keeps in memory.
type Sizes struct{ Tenants, Peers, Slots, Other int }

// Sizes returns the current counts.
func (f *Fleet[T]) Sizes() Sizes {
	f.mu.Lock()
	defer f.mu.Unlock()
	return Sizes{
		Tenants: f.table.Len(), Peers: reflect.ValueOf(f.table).Elem().FieldByName("peers").Len(),
		Slots: f.demand.slots.byUse.Len() + f.demand.slots.queue.Len(),
		Other: len(f.changes) + len(f.failures) + len(f.waiting) + len(f.bars) + len(f.taking) + len(f.openTenants),
	}
}
