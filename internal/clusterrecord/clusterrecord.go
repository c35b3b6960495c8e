// Package clusterrecord gives a service the part of its store that records the lease cluster.
// Package durable embeds a [Part] in its Store, so that this is not in its API.
package clusterrecord

import (
	"context"
	"errors"
)

// ErrChanged is the error of a swap whose old record is no longer the current one.
var ErrChanged = errors.New("another replica has changed the store's record of the cluster")

// A Slot holds one compact JSON value, which must differ from all earlier ones.
type Slot interface {
	// Read returns nil if there is no record.
	Read(ctx context.Context) ([]byte, error)
	// Swap replaces the record old, or creates one if old is nil. After an error other than
	// [ErrChanged], it may still take effect.
	Swap(ctx context.Context, old, next []byte) error
}

// A Part is what a store embeds.
type Part struct{ slot, use Slot }

// NewPart returns the part of a store with these slots.
func NewPart(slot, use Slot) *Part { return &Part{slot: slot, use: use} }

func (p *Part) part() *Part { return p }

// A Store is a *durable.Store, which this package cannot import.
type Store interface{ part() *Part }

// SlotOf returns the slot for the record of automatic recovery.
func SlotOf(s Store) Slot { return s.part().slot }

// UseSlotOf returns the slot for the mark of package storeuse.
func UseSlotOf(s Store) Slot { return s.part().use }
