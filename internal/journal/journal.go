// Package journal gives 'tenure data' the part of a store in which it records its runs.
// Package durable implements it, and sets [Of] when it is initialized, so that the journal
// is not part of its API.
package journal

import "context"

// A Journal holds immutable entries, grouped by run. A sweep of the store deletes a run's
// entries once the newest is older than the retention.
type Journal interface {
	// Append stores an entry of at most 4 MiB durably. A run's name has lowercase letters and digits.
	Append(ctx context.Context, run string, header bool, data []byte) error
	// List returns the entries of all runs.
	List(ctx context.Context) ([]Entry, error)
	// Read returns an entry's data.
	Read(ctx context.Context, e Entry) ([]byte, error)
}

// An Entry identifies what one call of Append has stored.
type Entry struct {
	Run    string
	Header bool // it expires before the run's other entries
	Name   string
}

// A Store is a *durable.Store, which this package cannot import.
type Store interface{ Sweep(context.Context) error }

// Of returns the journal of a store.
var Of func(Store) Journal
