package state

import "slices"

// During a rollout, the replicas' fixed lists can differ. The fleet then serves every tenant that
// a replica lists, on the replicas that list it. Only the differences are published: a replica
// holds a bar for each known tenant that it lacks, and a listed key for each of its own tenants
// that another replica may lack.

// AttrList is the member key parameter with the digest of a fixed list. Replicas with another kind
// of list and those of 0.8.0 lack it.
const AttrList = "list"

// List returns the digest of the replica's fixed list, or "".
func (p *Peer) List() string { return p.Attrs.Get(AttrList) }

// ListsDiffer reports whether any running replica has another digest than the given one.
func (t *Table) ListsDiffer(digest string) bool {
	return slices.ContainsFunc(t.Running(), func(p *Peer) bool { return p.List() != digest })
}

// Announced reports whether a replica that stays holds a listed key for the tenant.
func (t *Tenant) Announced() bool {
	return slices.ContainsFunc(t.Listers, func(p *Peer) bool { return p.Runs() && !p.Leaving })
}

// NeedsListing reports whether a replica that lists the tenant must hold a listed key while the
// lists differ. It keeps one that it has, or a planner that polls would retire the tenant again.
func (t *Tenant) NeedsListing(by *Peer) bool {
	return t.Epoch == 0 || t.Retired || len(t.Barred) > 0 || slices.Contains(t.Listers, by)
}
