package fleet

import (
	"cmp"
	"context"
	"strconv"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/local"
)

// A Demand configures [OnDemand].
type Demand struct {
	// Idle is how long a tenant stays open without a request. A running request or
	// stream counts as activity; background work counts only inside [Fleet.Do].
	// 0 is DefaultIdle. The minimum is 1 ms.
	Idle time.Duration
	// MaxOpen limits the tenants of each replica, including those that are opening
	// or closing. At the limit, the least recently used tenant that has been idle
	// for a second is closed. 0 is DefaultMaxOpen, which package app lowers to
	// what fits into memory.
	MaxOpen int
	// Exists, if set, rejects unknown names before any lease is acquired. It only
	// filters: Open decides, by returning [ErrNoTenant]. A replica runs up to 64
	// calls concurrently, and cancels each after Patience. Calls that seem to hang stop
	// counting toward that limit.
	//
	// Without Exists, each unknown name costs two commits and can evict a tenant. To keep a mistyped
	// name from creating a tenant, see [Fleet.Create].
	Exists func(ctx context.Context, tenant string) (bool, error)
}

// Defaults of a [Demand].
const (
	DefaultIdle    = 5 * time.Minute
	DefaultMaxOpen = 10_000
)

// ErrFull means that every replica has MaxOpen busy tenants. The request was not
// executed and is safe to retry. The error also matches [tenure.ErrUnavailable].
var ErrFull = local.ErrFull

// OnDemand returns tenants that are opened by their first request and closed
// when idle. A sleeping tenant without an alarm costs neither the cluster nor the
// replicas anything, and [Fleet.Delete] deletes a tenant.
//
// A wake calls Demand.Exists, acquires the lease and calls Open, once for all waiting requests. It
// costs one commit and at most one hop. After a crash or a failed Open, the tenant sleeps until it
// is needed again.
//
// Exists and Open may call other tenants, such as one that holds the accounts. Pass their context
// to [Fleet.Do] or to a typed call, so that the other tenant's wake does not queue behind its
// callers. A call over plain HTTP loses that context.
//
// All replicas of the fleet must use OnDemand, or [Join] fails. A fleet cannot leave this mode.
// UPGRADING.md has the steps to switch an existing fleet to it.
func OnDemand(d Demand) Tenants {
	d.Idle, d.MaxOpen = cmp.Or(d.Idle, DefaultIdle), cmp.Or(d.MaxOpen, DefaultMaxOpen)
	return Tenants{demand: &d}
}

// IsOnDemand reports whether t is a result of [OnDemand].
func (t Tenants) IsOnDemand() bool { return t.demand != nil }

// Background marks the calls that use the returned context as background work, such as a
// job over all tenants. In an [OnDemand] fleet, such a call wakes its tenant only after the
// wakes of other requests, and evicts no tenant that had a request in the last minute. If
// that leaves no slot, it fails with [ErrFull]. It does not keep a tenant awake, and a
// tenant that only background work has used closes afterwards.
//
// The fleet has no list of sleeping tenants. To visit all tenants, list the store with
// durable.Store.Keys. To run such a loop on only one replica, take a lock.
func Background(ctx context.Context) context.Context { return local.WithBackground(ctx) }

// validate returns nil for a fleet that is not on-demand.
func (d *Demand) validate() (*local.Demand, error) {
	switch {
	case d == nil:
		return nil, nil
	case d.Idle < time.Millisecond:
		return nil, &tenure.InvalidError{Field: "idle", Value: d.Idle.String(), Bound: "at least 1ms, or 0 for the default"}
	case d.MaxOpen < 1:
		return nil, &tenure.InvalidError{Field: "max_open", Value: strconv.Itoa(d.MaxOpen), Bound: "at least 1, or 0 for the default"}
	}
	return (*local.Demand)(d), nil
}
