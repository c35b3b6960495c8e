package state

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"time"

	"example.com/tenure/internal/fleet/placement"
)

const (
	// settle is how long the members of a fleet that starts have to be the same
	// before they share the tenants out.
	settle = time.Second
	// TakeTime is how long a candidate has to take a tenant before it is shared out
	// anew.
	TakeTime = 10 * time.Second
	// getTime is the same once nobody can have the tenant's lease any more: whoever was to
	// take it has it in a moment, unless each replica thought of another one.
	getTime = 2 * time.Second
)

// Orphans iterates over the tenants that need a new owner.
func (t *Table) Orphans() iter.Seq[*Tenant] { return maps.Keys(t.orphans) }

// HasOrphans reports whether any tenant needs a new owner.
func (t *Table) HasOrphans() bool { return len(t.orphans) > 0 }

// updateOrphan puts a tenant among the orphans or takes it out.
func (t *Table) updateOrphan(n *Tenant, now time.Time) {
	if t.OnDemand || n.Epoch == 0 || n.Retired || n.Served() {
		delete(t.orphans, n)
		return
	}
	if _, was := t.orphans[n]; !was {
		if !slices.Contains(n.Barred, n.last) {
			n.disturb().Lost = now
		} else if n.Lost.IsZero() { // who could not open it has not served it
			n.disturb().Lost = n.Since
		}
	}
	t.orphans[n] = struct{}{}
}

// Nominee returns the replica that should open a tenant that has no owner, or nil.
// It is a full replica only if all eligible ones are full.
func (t *Table) Nominee(tenant string) *Peer {
	var barred []*Peer
	if n := t.Lookup(tenant); n != nil {
		barred = n.Barred
	}
	if p := t.first(tenant, func(p *Peer) bool { return !p.Full && !slices.Contains(barred, p) }); p != nil {
		return p
	}
	return t.first(tenant, func(p *Peer) bool { return !slices.Contains(barred, p) })
}

// Eraser returns the replica that should delete a sleeping tenant, or nil. It
// need not be able to open the tenant.
func (t *Table) Eraser(tenant string) *Peer {
	return t.first(tenant, func(*Peer) bool { return true })
}

// first returns the eligible replica that ranks highest for a tenant.
func (t *Table) first(tenant string, eligible func(*Peer) bool) (best *Peer) {
	hash := placement.Hash(tenant)
	for _, p := range t.peers {
		if (best == nil || placement.Rank(hash, p.Hash) > placement.Rank(hash, best.Hash)) && t.Takes(p) && eligible(p) {
			best = p
		}
	}
	return best
}

// Settled reports whether no member has come or gone for a while. That some are late
// with their renewals doesn't count: on hosts that are busy with the start of many
// there is always one.
func (t *Table) Settled(now time.Time) bool { return now.Sub(t.announced) >= settle }

// awaitsPlanner reports whether tenants that are free are left to the planner: for as long
// as it goes on to give them away. If it has stopped once, it is waited for no more.
func (t *Table) awaitsPlanner(now time.Time) bool { return now.Sub(t.given) < settle+TakeTime }

// OrphansFor returns the orphans that the owner should take now. Those whose
// owner was seen to run are shared out at once; the others, in a fleet that
// starts, only once the members have been the same for a while, and those that are
// free only if no planner gives them away. What was shared out counts for its candidate,
// and is shared out anew when it was not taken in time.
func (t *Table) OrphansFor(owner string, now time.Time) (mine []*Tenant) {
	if len(t.orphans) == 0 {
		return nil
	}
	var peers []*Peer
	var candidates []placement.Candidate
	numbers := make(map[*Peer]int)
	for _, p := range t.Running() {
		if t.Takes(p) {
			numbers[p] = len(candidates)
			peers = append(peers, p)
			candidates = append(candidates, placement.Candidate{Hash: placement.Hash(p.Owner), Load: len(p.Tenants)})
		}
	}
	settled, planned := t.Settled(now), t.planner.Runs() && t.awaitsPlanner(now)
	var list []*Tenant
	for n := range t.orphans {
		number, ok := numbers[n.Candidate]
		patience := TakeTime
		if n.Abandoned() {
			patience = getTime
		}
		if ok && now.Sub(n.Shared) < patience {
			candidates[number].Load++
		} else if !n.Taker.Runs() && (!n.last.since.IsZero() || settled && !(planned && n.Free())) {
			list = append(list, n)
		}
	}
	slices.SortFunc(list, func(a, b *Tenant) int { return cmp.Compare(a.Name, b.Name) })
	orphans := make([]placement.Orphan, len(list))
	for i, n := range list {
		orphans[i].Hash = placement.Hash(n.Name)
		for _, p := range n.Barred {
			if number, ok := numbers[p]; ok {
				orphans[i].Barred = append(orphans[i].Barred, number)
			}
		}
	}
	for i, to := range placement.Share(orphans, candidates) {
		if to < 0 {
			continue
		}
		u := list[i].disturb()
		if u.Candidate, u.Shared = peers[to], now; peers[to].Owner == owner {
			mine = append(mine, list[i])
		}
	}
	return mine
}
