package fleet

import (
	"context"
	"slices"
	"time"

	"example.com/tenure/internal/fleet/planner"
)

// A Tenant is one that a fleet has to serve.
type Tenant struct {
	Name   string
	Weight int // compared with other tenants; 0 is 1
}

// Tenants says which tenants a fleet has. Only the replica that plans reads
// them. A list without a name that a tenant can have is taken for a mistake, and a
// tenant is retired only when two lists in a row lack it: it is closed then, its data
// stays as it is.
type Tenants struct {
	every  time.Duration
	demand *Demand
	fixed  []string // sorted; nil unless the list is Fixed
	list   func(ctx context.Context) ([]Tenant, error)
}

// Fixed returns tenants that stay the same, of one weight.
func Fixed(names ...string) Tenants {
	tenants := make([]Tenant, len(names))
	for i, name := range names {
		tenants[i].Name = name
	}
	t := Poll(time.Hour, func(context.Context) ([]Tenant, error) { return tenants, nil })
	t.fixed = slices.Sorted(slices.Values(names))
	return t
}

// Poll returns tenants that are listed anew after each period. The context of list ends after a
// minute; a call that doesn't return soon after that is left alone, and the list not read again
// until it does.
func Poll(every time.Duration, list func(ctx context.Context) ([]Tenant, error)) Tenants {
	return Tenants{every: every, list: list}
}

// source returns the list in the planner's terms, or nil if there is none.
func (t Tenants) source() func(context.Context) ([]planner.Tenant, error) {
	if t.list == nil {
		return nil
	}
	return func(ctx context.Context) ([]planner.Tenant, error) {
		list, err := t.list(ctx)
		return convert(list, func(t Tenant) planner.Tenant { return planner.Tenant(t) }), err
	}
}

// filter returns mayHave, or nil if there is no list.
func (t Tenants) filter() func(string, bool) bool {
	if t.list == nil {
		return nil
	}
	return t.mayHave
}

// mayHave reports whether a tenant that is not placed may be listed all the same.
func (t Tenants) mayHave(name string, listPlaced bool) bool {
	if t.fixed == nil {
		return !listPlaced
	}
	_, found := slices.BinarySearch(t.fixed, name)
	return found
}
