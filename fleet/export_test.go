package fleet

import (
	"reflect"

	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/waiting"
)

// ShrinkRoom gives a replica that has had no request yet a waiting room for about this many small requests.
func (f *Fleet[T]) ShrinkRoom(requests int64) {
	f.tenants.WithTable(func(*state.Table) {
		f.peers.proxy.Room = waiting.NewRoom(requests * 4 * 65 << 10)
		f.tenants.Waits.Room = f.peers.proxy.Room
	})
}

// Sizes counts the entries that a replica keeps in memory.
type Sizes struct{ Tenants, Peers, Slots, Other int }

// Sizes returns the current counts.
func (f *Fleet[T]) Sizes() Sizes {
	records, slots := f.tenants.Sizes()
	return read(f, func(t *state.Table) Sizes {
		return Sizes{Tenants: t.Len(), Peers: reflect.ValueOf(t).Elem().FieldByName("peers").Len(), Slots: slots, Other: records}
	})
}

// Waiting returns the number of requests in the waiting room.
func (f *Fleet[T]) Waiting() int { return f.tenants.Waits.Room.Len() }

// Holds returns the number of holds that can still be lifted.
func (f *Fleet[T]) Holds() (n int) {
	f.tenants.WithTable(func(*state.Table) {
		n = reflect.ValueOf(f.tenants).Elem().FieldByName("holds").FieldByName("active").Len()
	})
	return n
}
