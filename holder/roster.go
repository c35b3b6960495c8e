package holder

import (
	"iter"
	"sync/atomic"
)

// A roster lists the holder's live leases for readers that must not take the holder's
// lock, which guards changes. A reader never misses a lease that stays in the roster.
type roster struct {
	first atomic.Pointer[Lease]
}

// A listing is a lease's place in the roster.
type listing struct {
	next     atomic.Pointer[Lease] // kept after removal, for a reader that is at this lease
	previous *Lease
}

func (r *roster) empty() bool { return r.first.Load() == nil }

func (r *roster) add(l *Lease) {
	if next := r.first.Load(); next != nil {
		next.listing.previous = l
		l.listing.next.Store(next)
	}
	r.first.Store(l)
}

func (r *roster) remove(l *Lease) {
	previous, next := l.listing.previous, l.listing.next.Load()
	if next != nil {
		next.listing.previous = previous
	}
	if previous != nil {
		previous.listing.next.Store(next)
	} else {
		r.first.Store(next)
	}
	l.listing.previous = nil
}

// all yields the leases, and possibly some that are being removed.
func (r *roster) all() iter.Seq[*Lease] {
	return func(yield func(*Lease) bool) {
		l := r.first.Load()
		for l != nil && yield(l) {
			l = l.listing.next.Load()
		}
	}
}
