package state

import (
	"maps"
	"slices"
	"time"
)

// watchLag is how long an entry waits for its release to come through the watch.
const watchLag = time.Minute

// Prune drops sleeping tenants and departed replicas, so that the table's size
// follows the live fleet. It keeps the peer self and the tenants that are inUse.
func (t *Table) Prune(self string, inUse func(tenant string) bool, now time.Time) {
	if t.OnDemand {
		t.tenants.removeFunc(func(n *Tenant) bool {
			awaited := n.Over > n.Epoch && now.Sub(n.ended) < watchLag
			return n.Owner == nil && n.Taker == nil && len(n.Barred) == 0 && !n.Planned() && !awaited && !inUse(n.Name)
		})
	}
	t.pruneCrashes(now)
	t.weights.expire(now)
	t.prunePeers(self)
}

// maxCrashed limits the replica names whose crashes a table remembers. The pods of
// a Deployment never return under the same name.
const maxCrashed = 256

func (t *Table) pruneCrashes(now time.Time) {
	newest := slices.SortedFunc(maps.Keys(t.crashes), func(a, b string) int { return t.crashes[b].last.Compare(t.crashes[a].last) })
	kept := make(map[string]crashes) // a map never shrinks
	for _, replica := range newest[:min(len(newest), maxCrashed)] {
		if c := t.crashes[replica]; now.Sub(c.last) <= forgiven {
			kept[replica] = c
		}
	}
	t.crashes = kept
}

func (t *Table) prunePeers(self string) {
	unused := make(map[*Peer]bool)
	for _, p := range t.peers {
		if len(p.keys) == 0 && len(p.Tenants) == 0 && p != t.planner && p.Owner != self {
			unused[p] = true
		} else if cap(p.Tenants) > 4*len(p.Tenants) {
			p.Tenants = append([]*Tenant(nil), p.Tenants...)
		}
	}
	if len(unused) == 0 {
		return
	}
	for n := range t.All() { // a peer stays while any key names it, because it may return
		if n.unrest == &calm {
			continue
		}
		delete(unused, n.Taker)
		delete(unused, n.lister)
		for _, p := range n.Barred {
			delete(unused, p)
		}
		for _, plan := range n.plans {
			delete(unused, plan.by)
			delete(unused, plan.to)
		}
	}
	kept := make(map[string]*Peer) // a map never shrinks
	for owner, p := range t.peers {
		if !unused[p] {
			kept[owner] = p
		}
	}
	t.peers, t.latest = kept, nil
}
