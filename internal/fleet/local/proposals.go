package local

import (
	"iter"

	"example.com/tenure/internal/fleet/state"
)

// proposals names the tenants that may have a proposed move, so that finding them needs no scan of the table.
type proposals map[string]struct{}

// note records whether t has a proposed move.
func (p proposals) note(t *state.Tenant) {
	if t.Planned() {
		p[t.Name] = struct{}{}
	} else {
		delete(p, t.Name)
	}
}

// pending yields the tenants whose moves are still in the table, and forgets the others.
func (p proposals) pending(table *state.Table) iter.Seq[*state.Tenant] {
	return func(yield func(*state.Tenant) bool) {
		for name := range p {
			t := table.Lookup(name)
			if t == nil || !t.Planned() {
				delete(p, name)
			} else if !yield(t) {
				return
			}
		}
	}
}
