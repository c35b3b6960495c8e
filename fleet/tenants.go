package fleet

import (
	"context"
	"slices"
	"time"

	"example.com/tenure/internal/fleet/planner"
)

// A Tenant is an entry in a fleet's list of tenants.
type Tenant struct {
	Name   string
	Weight int // compared with other tenants; 0 is 1
}

// Tenants defines which tenants a fleet has. Only the planner reads the list, and it
// ignores a list without a valid name. A tenant that is missing from two consecutive
// lists is closed, and its data is kept.
type Tenants struct {
	every  time.Duration
	demand *Demand
	fixed  []string // sorted; nil unless the list is Fixed
	list   func(ctx context.Context) ([]Tenant, error)
}

// Fixed returns a constant list of tenants with equal weights.
func Fixed(names ...string) Tenants {
	tenants := make([]Tenant, len(names))
	for i, name := range names {
		tenants[i].Name = name
	}
	t := Poll(time.Hour, func(context.Context) ([]Tenant, error) { return tenants, nil })
	t.fixed = slices.Sorted(slices.Values(names))
	return t
}

// Poll returns tenants that list reports once per period. Its context is cancelled after
// a minute. If a call hangs beyond that, no other starts until it returns.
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
