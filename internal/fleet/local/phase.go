package local

import (
	"fmt"
	"slices"
	"time"
)

// A Phase is where a tenant is in its lifecycle on this replica.
type Phase uint8

// The phases of a tenant. docs/design/fleet-protocol.md has the diagram.
const (
	Absent    Phase = iota // the replica neither has the tenant nor tries to get it
	Reserving              // waiting for Exists, admission or a slot
	Warming                // Warm runs, while another replica serves the tenant
	Acquiring              // waiting for the lease
	Opening                // waiting for a turn to call Open, or in Open
	Erasing                // Erase runs
	Serving                // requests enter
	Holding                // new requests wait, and running ones finish
	Closing                // Close runs
	Releasing              // the lease is being released
	Stuck                  // a request, Open or Close hangs; the gate is closed and the lease expires
	phases
)

// lifecycle has each phase's name and the phases that may follow it.
var lifecycle = [phases]struct {
	name string
	next []Phase
}{
	Absent:    {"absent", []Phase{Reserving, Acquiring, Releasing}},
	Reserving: {"reserving", []Phase{Warming, Acquiring, Opening, Releasing, Absent}},
	Warming:   {"warming", []Phase{Acquiring, Absent}},
	Acquiring: {"acquiring", []Phase{Reserving, Opening, Erasing, Releasing, Absent}},
	Opening:   {"opening", []Phase{Serving, Releasing, Stuck}},
	Erasing:   {"erasing", []Phase{Releasing}},
	Serving:   {"serving", []Phase{Holding}},
	Holding:   {"holding", []Phase{Serving, Closing, Stuck}},
	Closing:   {"closing", []Phase{Releasing, Stuck}},
	Releasing: {"releasing", []Phase{Acquiring, Absent}},
	Stuck:     {"stuck", []Phase{Absent}},
}

func (p Phase) String() string { return lifecycle[p].name }

// A Reason says why a tenant is closed.
type Reason uint8

// The reasons for a close. A later one overrides an earlier one.
//
// Up to Shutdown, the tenant keeps serving until streams have had their time and
// it is its turn to close. A request cancels Idle meanwhile.
// From Evicted on, requests are held immediately. Only Move lets
// a held tenant return to Serving.
const (
	NoReason Reason = iota
	Idle
	Move // another replica is ready to take it over
	Retired
	Shutdown
	Evicted // another tenant needs its slot
	Lost    // its gate has closed
	Broken  // a request returned ErrBroken, Open timed out, or Reopen was called
	Delete
)

// A record is everything that this replica knows of a tenant besides the table. It
// exists only while one of its fields is set, so a sleeping tenant has none.
type record[T any] struct {
	name    string
	phase   Phase
	reason  Reason
	since   time.Time   // when the phase began
	attempt *attempt    // to get the tenant; nil once it is open or absent
	tenancy *tenancy[T] // set exactly in Serving, Holding, Closing and Stuck
	expires time.Time   // when a lease that this replica cannot release is free

	// These outlive a phase.
	inWarm   bool  // a call of Warm has not returned
	bars     int32 // bar keys that this replica holds
	failures int32 // consecutive failures to open
	waiters  waiters
	lastErr  error
	changed  chan struct{} // closed at the next change; nil if nothing waits for one
}

// waiters counts the calls that wait for one tenant.
type waiters struct{ requests, deletes int32 }

// inTransit reports whether the tenant is on its way to or from this replica, and not open.
func (r *record[T]) inTransit() bool { return r.phase != Absent && r.tenancy == nil }

// transition is the only function that changes a phase. The caller holds the lock.
func (s *Tenants[T]) transition(r *record[T], to Phase) {
	if !slices.Contains(lifecycle[r.phase].next, to) {
		panic(fmt.Sprintf("fleet: tenant %q cannot go from %v to %v", r.name, r.phase, to))
	}
	s.inPhase[r.phase]--
	s.inPhase[to]++
	r.phase, r.since, r.expires = to, time.Now(), time.Time{}
	switch to {
	case Serving:
		r.attempt, r.reason = nil, NoReason
	case Stuck:
		r.attempt, r.expires = nil, r.since.Add(s.Work.TTL)
	case Releasing:
		r.tenancy = nil
	case Absent:
		r.attempt, r.tenancy, r.reason = nil, nil, NoReason
		s.policy.left(r.name)
		if s.Table.HasOrphans() {
			s.CheckOrphans()
		}
	}
	s.notify(r)
}

// enterPhase is transition for a caller without the lock.
func (s *Tenants[T]) enterPhase(r *record[T], to Phase) {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	s.transition(r, to)
}

// present returns the number of tenants that are not Absent. The caller holds the lock.
func (s *Tenants[T]) present() int { return -s.inPhase[Absent] }

// OpenCount returns the number of open tenants. The caller holds the lock.
func (s *Tenants[T]) OpenCount() int {
	return s.inPhase[Serving] + s.inPhase[Holding] + s.inPhase[Closing] + s.inPhase[Stuck]
}
