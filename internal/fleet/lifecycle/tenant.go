// Package lifecycle decides what one replica does with one tenant. [Step] is a pure
// function: it takes the tenant's state, a view of its keys and an event, and returns the
// next state and the effects to run. Package local runs the effects, and reports their
// results as events.
package lifecycle

// A Phase is where a tenant is in its lifecycle on this replica.
type Phase uint8

// The phases of a tenant. internal/fleet/README.md has the diagram.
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
	Phases                 // the number of phases
)

// phases has each phase's name and the phases that may follow it.
var phases = [Phases]struct {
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
	Stuck:     {"stuck", []Phase{Releasing, Absent}},
}

func (p Phase) String() string { return phases[p].name }

// A Reason says why a tenant is closed.
type Reason uint8

// The reasons for a close. A later one overrides an earlier one.
//
// Up to Shutdown, the tenant keeps serving until streams have had their time and
// it is its turn to close. A request cancels Idle meanwhile.
// From Evicted on, requests are held immediately, and the tenant
// cannot return to Serving.
const (
	NoReason Reason = iota
	Idle
	Move // another replica is ready to take it over
	Retired
	Shutdown
	Evicted // another tenant needs its slot
	Lost    // its gate has closed
	Broken  // a request returned ErrBroken, Open timed out, or Reopen was called
	Delete  // it lasts until the tenant is erased and released
)

// An Attempt is a way to get a tenant's lease. It lasts until the tenant is open or absent.
type Attempt uint8

// The attempts.
const (
	NoAttempt Attempt = iota
	Claim             // the tenant has no owner, and needs one or is to be deleted
	Wake              // a request waits for a sleeping tenant
	Receive           // the planner has proposed to move the tenant here
	Inherit           // the lease is in this replica's name already
	Retake            // this replica has released the lease to itself, to get a new epoch
)

// A Tenant is one replica's state of one tenant. The zero value is absent.
type Tenant struct {
	Phase    Phase
	Reason   Reason
	Attempt  Attempt
	Aborted  bool  // the attempt has lost its purpose
	Admitted bool  // the wake has its turn and its slot
	Revived  bool  // it was retired when it opened, and the mark has been removed
	Queued   bool  // it is served while it waits for its turn to close
	Heir     Party // to which the lease is being released

	Previous uint64 // the epoch that the table showed when the attempt began, or the one to adopt
	Epoch    uint64 // of this replica's tenure, or 0
}

// IsOpen reports whether Open has succeeded or hangs, and Close has not returned.
func (t Tenant) IsOpen() bool { return t.Phase >= Serving && t.Phase != Releasing }

// Deleting reports whether this replica is on its way to erase and release the tenant.
func (t Tenant) Deleting() bool { return t.Reason == Delete && t.Phase != Stuck }

// inTransit reports whether the tenant is on its way to or from this replica, and not open.
func (t Tenant) inTransit() bool { return t.Phase != Absent && !t.IsOpen() }

// announced reports whether the owner may have seen this replica's move key, and so may
// have released the tenant to it.
func (t Tenant) announced() bool { return t.Attempt == Receive && t.Phase >= Acquiring }

// A Party is a replica, as seen from this one.
type Party uint8

// The parties.
const (
	Nobody Party = iota
	Me
	Other
)

// A Gate is the state of an open tenant's lease.
type Gate uint8

// The states of a gate.
const (
	Held    Gate = iota
	Resumed      // it is held again after an outage, which has stopped what Open started
	Fenced       // it is closed, and a renewal may open it again
	Ended        // this replica has given the lease up
	Taken        // the lease is lost, so releasing it grants nothing
)

// A View is what a replica knows besides a [Tenant]. Its keys come through a watch, and
// can lag behind the cluster and behind the replica's own commits.
type View struct {
	// The tenant's keys.
	Epoch     uint64 // of the latest tenure
	Over      uint64 // the epoch of the latest tenure that this replica has ended
	Owner     Party
	Taker     Party // holds the move key
	Served    bool  // the owner runs, and is not barred
	Abandoned bool  // there is no owner, or its leases have expired
	Settled   bool  // the owner has been the same for a third of the TTL
	Expected  bool  // a replica serves the tenant or is about to, so a request must not open it
	Retired   bool
	Barred    bool // this replica has a bar key
	Proposed  bool // a plan moves the tenant here, and this replica accepts tenants

	// The tenant on this replica.
	Gate     Gate
	Leased   bool // the holder has a lease of the tenant that the Tenant does not show
	Requests bool // a request or an alarm waits
	Deletes  bool // a call of Delete waits
	Barring  bool // the replica holds a bar key, or is about to
	InWarm   bool // a call of Warm has not returned

	// The replica.
	OnDemand bool
	Warms    bool // the service has a Warm
	Started  bool
	Stopped  bool
	Vacating bool // it is leaving, cordoned or unreachable
}

// A Route says what becomes of a request that cannot enter its tenant on this replica.
type Route uint8

// The routes.
const (
	Wait    Route = iota // the tenant is in transition
	Forward              // to the owner
	Unowned              // the replica that is chosen for the tenant opens it
)

// Route decides where a request or a deletion goes.
func (t Tenant) Route(v View) Route {
	switch {
	case v.Expected && v.Served && v.Owner == Other && v.Taker == Nobody && !t.announced(): // also during Warm
		return Forward
	case v.Expected || t.inTransit() || v.OnDemand && t.Phase != Absent && t.Phase != Stuck:
		return Wait
	}
	return Unowned
}
