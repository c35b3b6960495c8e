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
	able := func(p *Peer) bool { return !p.Full && !slices.Contains(barred, p) }
	if p := t.first(tenant, func(p *Peer) bool { return able(p) && !t.diedWith(p, tenant) && p.store != StoreLost }); p != nil {
		return p
	}
	if p := t.first(tenant, able); p != nil {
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

// OrphansFor returns the orphans that the owner should take now. Every replica
// computes the same plan, so failover needs no planner. An orphan counts for the
// replica that it fell to, and is planned again if that one does not take it in time.
func (t *Table) OrphansFor(owner string, now time.Time) (mine []*Tenant) {
	if len(t.orphans) == 0 {
		return nil
	}
	peers := slices.DeleteFunc(t.Running(), func(p *Peer) bool { return !t.Takes(p) })
	s := placement.Situation{RoundUp: slices.ContainsFunc(peers, (*Peer).Legacy)}
	weights := t.weights.current(now)
	if s.RoundUp {
		weights = scale{unit: 1}
	}
	numbers := make(map[*Peer]int)
	for i, p := range peers {
		numbers[p] = i
		s.Replicas = append(s.Replicas, placement.Replica{Target: true, Hash: p.Hash, Load: weights.load(t, p)})
	}
	var list []*Tenant
	for n := range t.orphans {
		patience := TakeTime
		if n.Abandoned() {
			patience = getTime
		}
		if number, ok := numbers[n.Candidate]; ok && now.Sub(n.Shared) < patience {
			s.Replicas[number].Load += weights.of(n)
		} else if t.shareable(n, now) {
			list = append(list, n)
		}
	}
	slices.SortFunc(list, func(a, b *Tenant) int { return cmp.Compare(a.Name, b.Name) })
	s.Tenants = make([]placement.Tenant, len(list))
	failing := avoidsFailing(peers)
	for i, n := range list {
		s.Tenants[i] = placement.Tenant{Hash: placement.Hash(n.Name), Weight: weights.of(n), At: -1}
		avoid := n.Barred
		if !s.RoundUp {
			avoid = t.avoided(n, peers, failing)
		}
		for _, p := range avoid {
			if number, ok := numbers[p]; ok {
				s.Tenants[i].Barred = append(s.Tenants[i].Barred, number)
			}
		}
	}
	for _, step := range placement.Plan(s) {
		n, to := list[step.Tenant], peers[step.To]
		n.Offer(to, now)
		if to.Owner == owner {
			mine = append(mine, n)
		}
	}
	return mine
}

// shareable reports whether an orphan may be taken now. One whose owner was seen
// to run may. The others wait until the membership has settled, and free ones
// also while a planner assigns them.
func (t *Table) shareable(n *Tenant, now time.Time) bool {
	if n.Taker.Runs() || t.InQuarantine(n.Name, now) {
		return false
	}
	return !n.last.since.IsZero() || t.Settled(now) && !(n.Free() && t.planner.Runs() && t.awaitsPlanner(now))
}
