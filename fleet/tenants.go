package fleet

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"slices"
	"strings"
	"time"

	"example.com/tenure/internal/fleet/local"
	"example.com/tenure/internal/fleet/planner"
)

// A Tenant is an entry in a fleet's list of tenants.
type Tenant struct {
	Name   string
	Weight int // Weight is the tenant's load relative to other tenants. 0 means 1.
}

// Tenants defines which tenants a fleet has. A tenant that is no longer listed is closed,
// and its data is kept.
type Tenants struct {
	every  time.Duration
	demand *Demand
	fixed  *local.FixedList // nil unless the list is Fixed
	list   func(ctx context.Context) ([]Tenant, error)
}

// Fixed returns a constant list of tenants with equal weights.
//
// A rollout can change the list. While the replicas' lists differ, a tenant runs if any
// replica lists it, and only on a replica that does.
func Fixed(names ...string) Tenants {
	tenants := make([]Tenant, len(names))
	for i, name := range names {
		tenants[i].Name = name
	}
	t := Poll(time.Hour, func(context.Context) ([]Tenant, error) { return tenants, nil })
	sorted := slices.Compact(slices.Sorted(slices.Values(names)))
	digest := sha256.Sum256([]byte(strings.Join(sorted, "\n")))
	t.fixed = &local.FixedList{Names: sorted, Digest: base64.RawURLEncoding.EncodeToString(digest[:6])}
	return t
}

// Poll returns tenants that list reports once per period. Its context is cancelled after
// a minute. If a call hangs beyond that, no other starts until it returns.
//
// Only the planner calls list, and it ignores a result without a valid name. A tenant is
// closed once it is missing from two consecutive results.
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

// mayHave reports whether the list may contain a tenant that the planner has not placed.
func (t Tenants) mayHave(name string, listPlaced bool) bool {
	if t.fixed == nil {
		return !listPlaced
	}
	return !t.fixed.Lacks(name)
}
