package state

import (
	"slices"
	"time"

	"example.com/tenure/internal/fleet/placement"
)

// A Tenant is what a table knows of one.
type Tenant struct {
	Name  string
	Epoch uint64    // 0 while it has no record
	Owner *Peer     // who holds it, nil if nobody does
	place int       // among what its owner holds
	last  *Peer     // who held it last
	Since time.Time // when that changed last
	*unrest
}

// An unrest is what is known only of a tenant that moves, or that somebody has lost or
// can't serve. All others, hundreds of thousands, have one in common, calm, which is
// only read: disturb returns one to write to.
type unrest struct {
	Lost      time.Time // when the tenant was served last, or first listed, if nobody serves it
	lister    *Peer     // the planner that says so
	Retired   bool
	Taker     *Peer         // who is ready to take it over
	Ready     time.Time     // since when
	Ticket    uint64        // the epoch of what the taker holds
	plans     []plannedMove // oldest first
	Barred    []*Peer
	Listers   []*Peer   // the holders of its listed keys
	Restored  time.Time // when this replica, as the planner, last began to undo its retirement
	Over      uint64    // epoch of the newest tenure that this replica has ended, whether it was told of that or not
	ended     time.Time // when Over was set
	Candidate *Peer     // to whom it fell when it was shared out last
	Shared    time.Time // when that was
}

var calm unrest

func (t *Tenant) disturb() *unrest {
	if t.unrest == &calm {
		t.unrest = new(unrest)
	}
	return t.unrest
}

// A plannedMove is a proposal of a planner.
type plannedMove struct {
	key    string
	by, to *Peer
	why    placement.Reason
}

// Served reports whether somebody who runs holds the tenant, and doesn't say that
// it can't serve it.
func (t *Tenant) Served() bool { return t.Owner.Runs() && !slices.Contains(t.Barred, t.Owner) }

// Deserted reports whether the tenant's last owner has died or is leaving.
func (t *Tenant) Deserted() bool { return t.last != nil && (!t.last.Runs() || t.last.Leaving) }

// FailsToOpen reports whether several replicas could not serve the tenant, so that the next
// one will probably fail too. A replica whose fixed list lacks the tenant has not tried.
func (t *Tenant) FailsToOpen() bool { return len(t.Barred) > 1 && len(t.Listers) == 0 }

// Known reports whether the tenant is to be served: somebody had it, or the planner says
// that it is listed and that nobody could have it yet.
func (t *Tenant) Known() bool { return !t.Retired && (t.Epoch > 0 || t.lister.Runs()) }

// Abandoned reports whether nobody holds the tenant any more, whatever its key says.
func (t *Tenant) Abandoned() bool { return t.Owner == nil || t.Owner.expired }

// WantedBy reports whether that owner runs and is ready to take the tenant over.
func (t *Tenant) WantedBy(owner string) bool { return t.Taker.Runs() && t.Taker.Owner == owner }

// Proposed returns who should take the tenant, as the planner that runs says, unless that
// one has found since that it can't.
func (t *Tenant) Proposed() (to *Peer, why placement.Reason) {
	for _, p := range t.plans {
		if p.by.Runs() && p.to.Runs() && !slices.Contains(t.Barred, p.to) {
			return p.to, p.why
		}
	}
	return nil, ""
}

// Free reports whether the planner is to give the tenant away, once the members
// have settled: no replica that was seen to run had it last, and nobody holds it.
func (t *Tenant) Free() bool {
	return t.Owner == nil && !t.Retired && (t.Epoch == 0 || t.last.since.IsZero())
}

// Planned reports whether any planner has proposed a move.
func (t *Tenant) Planned() bool { return len(t.plans) > 0 }

// MustMove reports whether a proposed move does more than improve the placement.
func (t *Tenant) MustMove() bool {
	return slices.ContainsFunc(t.plans, func(p plannedMove) bool { return p.why != placement.Balance && p.why != placement.Affinity })
}

// Offer records which replica is expected to take the tenant; nil is none.
func (t *Tenant) Offer(to *Peer, now time.Time) {
	u := t.disturb()
	u.Candidate, u.Shared = to, now
}

// Ended records that this replica has ended its tenure with the given epoch.
func (t *Tenant) Ended(epoch uint64) {
	u := t.disturb()
	u.Over, u.ended = max(u.Over, epoch), time.Now()
}

// SetLost records since when the tenant is unserved.
func (t *Tenant) SetLost(since time.Time) { t.disturb().Lost = since }
