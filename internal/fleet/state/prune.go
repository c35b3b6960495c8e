package state

import (
	"maps"
	"slices"
	"time"
)

// watchLag is how long an entry waits for its release to come through the watch.
const watchLag = time.Minute

// pruneStep is how many tenants Prune visits between two pauses.
const pruneStep = 1024

// Prune drops sleeping tenants and departed replicas, so that the table's size
// follows the live fleet. It keeps the peer self and the tenants that are inUse.
//
// It calls pause regularly, which may let others use and change the table, but not prune it.
func (t *Table) Prune(self string, inUse func(tenant string) bool, now time.Time, pause func()) {
	t.pruneCrashes(now)
	t.weights.expire(now)
	unused := t.markUnused(self)
	for i, visited := 0, 1; i < t.Len() && (t.OnDemand || unused); visited++ {
		if n := t.tenants.list[i]; t.OnDemand && n.sleeps(now) && !inUse(n.Name) {
			t.tenants.remove(i)
		} else {
			n.keepPeers()
			i++
		}
		if visited%pruneStep == 0 {
			pause()
		}
	}
	t.tenants.shrink()
	if unused {
		t.dropUnused()
	}
}

// sleeps reports whether the table knows nothing of the tenant that it still needs.
func (n *Tenant) sleeps(now time.Time) bool {
	awaited := n.Over > n.Epoch && now.Sub(n.ended) < watchLag
	return n.Owner == nil && n.Taker == nil && len(n.Barred) == 0 && !n.Planned() && !awaited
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

// markUnused marks the peers that hold nothing, and reports whether there are any.
// Table.Peer and keepPeers remove the mark.
func (t *Table) markUnused(self string) (unused bool) {
	for _, p := range t.peers {
		if p.unused = len(p.keys) == 0 && len(p.Tenants) == 0 && p != t.planner && p.Owner != self; p.unused {
			unused = true
		} else if cap(p.Tenants) > 4*len(p.Tenants) {
			p.Tenants = append([]*Tenant(nil), p.Tenants...)
		}
	}
	t.latest = nil
	return unused
}

// keepPeers keeps the peers that the tenant's keys name, because they may return.
func (n *Tenant) keepPeers() {
	if n.unrest == &calm {
		return
	}
	keep := func(peers ...*Peer) {
		for _, p := range peers {
			if p != nil {
				p.unused = false
			}
		}
	}
	keep(n.Taker, n.lister)
	keep(n.Barred...)
	keep(n.Listers...)
	for _, plan := range n.plans {
		keep(plan.by, plan.to)
	}
}

func (t *Table) dropUnused() {
	kept := make(map[string]*Peer) // a map never shrinks
	for owner, p := range t.peers {
		if !p.unused {
			kept[owner] = p
		}
	}
	t.peers = kept
}

// remove takes out the tenant at an index of the list, and moves the last one there.
func (r *register) remove(i int) {
	mask, last := len(r.cells)-1, len(r.list)-1
	hole := r.cellOf(i)
	r.cells[r.cellOf(last)].number = uint32(i + 1)
	r.list[i], r.list[last] = r.list[last], nil
	r.list = r.list[:last]
	// Move up each following cell that a search could not reach across the hole.
	for at := (hole + 1) & mask; r.cells[at].number != 0; at = (at + 1) & mask {
		if (at-int(r.cells[at].hash))&mask >= (at-hole)&mask {
			r.cells[hole], hole = r.cells[at], at
		}
	}
	r.cells[hole] = cell{}
}

// cellOf returns the index of the cell for an index of the list.
func (r *register) cellOf(i int) int {
	mask := len(r.cells) - 1
	at := int(registerHash(r.list[i].Name)) & mask
	for r.cells[at].number != uint32(i+1) {
		at = (at + 1) & mask
	}
	return at
}

// shrink frees memory after most tenants have gone. It reads no name.
func (r *register) shrink() {
	size := minCells
	for len(r.list)*5 > size*2 {
		size *= 2
	}
	if size < len(r.cells) {
		r.list = append([]*Tenant(nil), r.list...)
		r.resize(size)
	}
}
