package state

import "slices"

// AttrFailing is the member key parameter that says whether Run fails for most of the replica's
// tenants: "true" or "false". Replicas without Run and those of 0.8.0 lack it.
const AttrFailing = "fails"

// Fails reports whether the replica's Run fails for most of its tenants.
func (p *Peer) Fails() bool { return p.Attrs.Get(AttrFailing) == "true" }

// Failing returns the running replicas whose Run fails for most of their tenants.
func (t *Table) Failing() []*Peer {
	return slices.DeleteFunc(t.Running(), func(p *Peer) bool { return !p.Fails() })
}

// avoidsFailing reports whether a failover among these replicas must avoid some because their Run
// fails. All must know that rule, or each could leave an orphan to another.
func avoidsFailing(peers []*Peer) bool {
	unaware := func(p *Peer) bool { return !p.Attrs.Has(AttrFailing) }
	return slices.ContainsFunc(peers, (*Peer).Fails) && !slices.ContainsFunc(peers, unaware)
}
