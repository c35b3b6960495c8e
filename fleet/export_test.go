package fleet

import "reflect"

// Sizes counts the entries that a replica keeps in memory.
type Sizes struct{ Tenants, Peers, Slots, Other int }

// Sizes returns the current counts.
func (f *Fleet[T]) Sizes() Sizes {
	f.mu.Lock()
	defer f.mu.Unlock()
	records, slots := f.tenants.Sizes()
	return Sizes{
		Tenants: f.table.Len(), Peers: reflect.ValueOf(f.table).Elem().FieldByName("peers").Len(),
		Slots: slots, Other: records,
	}
}
