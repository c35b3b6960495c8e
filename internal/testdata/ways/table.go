// Package ways tests that a key has one owner, however it was acquired. [Table] lists every public
// way to own a key. Three replicas with automatic recovery contend in each way, while two of them are
// cut off from the third and from the store. The third replaces the cluster, which keeps running.
//
// Only tests import this package: TestOneOwner in the main module, and in each integration.
package ways

import (
	"context"
	"time"

	"example.com/tenure/holder"
	"example.com/tenure/lock"
)

// A Way is a row of [Table].
type Way struct {
	Name string
	// Uses lists the exported names of the packages holder and lock that the row tests.
	Uses string
	// Integration is the directory in integrations whose test runs the row. It is empty for the main module.
	Integration string
	// RealTime says that the way needs sockets or processes, so that [InVirtualTime] omits it.
	RealTime bool
	// Owners is how many replicas may own the key together, if that is more than one.
	Owners int
	// Contend is nil if the test supplies it.
	Contend Contender
}

// A Contender tries once to acquire the candidate's key. It then calls [Candidate.Own], and releases
// the key. It is called repeatedly on each replica, until ctx is cancelled.
type Contender func(ctx context.Context, c *Candidate) error

// Table lists every public way to own a key. Package embedded has no automatic recovery, so it has no row.
var Table = []Way{
	{Name: "Acquire", Uses: "holder.Holder.Acquire holder.Lease.AssertHeld", Contend: leased(acquire(), assertHeld)},
	{Name: "AcquireWait", Uses: "holder.Holder.AcquireWait holder.Lease.Do", Contend: leased(acquireWait, do)},
	{Name: "AcquireMany", Uses: "holder.Holder.AcquireMany holder.Lease.Context", Contend: leased(acquireMany, leaseContext)},
	{Name: "Adopt", Uses: "holder.Holder.Adopt holder.Lease.WithContext", Contend: leased(adopt, withContext)},
	{Name: "Collect", Uses: "holder.Holder.Collect holder.Holder.Successor holder.Lease.ReleaseTo", Contend: leased(collect, assertHeld)},
	{Name: "OneOff", Uses: "holder.OneOff holder.Lease.Remaining", Contend: leased(acquire(holder.OneOff), remaining)},
	{Name: "Unrecorded", Uses: "holder.Unrecorded", Contend: leased(acquire(holder.Unrecorded), assertHeld)},
	{Name: "a lease that may resume", Uses: "holder.Presence", Contend: keepLease},
	{Name: "a holder on a wrapped store", Uses: "holder.New", Contend: onWrapper(leased(acquireWait, assertHeld))},
	{Name: "a holder on client.Dial", Contend: onDialed(leased(acquire(), assertHeld))},

	{Name: "Lock", Uses: "lock.Locks.Lock lock.Held", Contend: locked((*lock.Locks).Lock, held)},
	{Name: "TryLock", Uses: "lock.Locks.TryLock", Contend: locked((*lock.Locks).TryLock, context.Context.Err)},
	{Name: "AtLeast", Uses: "lock.AtLeast", Contend: locked((*lock.Locks).TryLock, held, lock.AtLeast(4*time.Second))},
	{Name: "WaitAtMost", Uses: "lock.WaitAtMost", Contend: locked((*lock.Locks).Lock, held, lock.WaitAtMost(3*time.Second))},
	{Name: "WaitAtMost without a wait", Uses: "lock.Lease", Contend: locked((*lock.Locks).Lock, leaseHeld, lock.WaitAtMost(0))},
	{Name: "Limit", Uses: "lock.Limit", Owners: 2, Contend: locked((*lock.Locks).Lock, held, lock.Limit(2))},
	{Name: "TryLock with a limit", Owners: 2, Contend: locked((*lock.Locks).TryLock, held, lock.Limit(2))},
	{Name: "Campaign", Uses: "lock.Locks.Campaign", Contend: campaign},
	{Name: "a lock on a wrapped store", Uses: "lock.New", Contend: onWrapper(locked((*lock.Locks).Lock, held))},
	{Name: "a lock on client.Dial", Contend: onDialed(locked((*lock.Locks).TryLock, held))},
	{Name: "a lock of a service", RealTime: true, Contend: onService(locked((*lock.Locks).Lock, held))},
	{Name: "a campaign of a service", RealTime: true, Contend: onService(campaign)},

	{Name: "a tenant in Do", Contend: tenantInDo},
	{Name: "a tenant in Handle", Contend: tenantInHandle},
	{Name: "a tenant in Run", Contend: tenantInRun},

	{Name: "calls on Replica.Cluster", Contend: callsOnCluster},
	{Name: "calls on client.Dial", Contend: onDialed(callsOnCluster)},
	{Name: "the HTTP API", Contend: callsOverHTTP},
	{Name: "tenure run", RealTime: true},

	{Name: "gocron's locker", Integration: "gocron"},
	{Name: "gocron's elector", Integration: "gocron"},
	{Name: "client-go", Integration: "clientgo"},
	{Name: "CertMagic's Lock", Integration: "certmagic"},
	{Name: "CertMagic's TryLock", Integration: "certmagic"},
	{Name: "Caddy's Lock", Integration: "caddy", RealTime: true},
	{Name: "Caddy's TryLock", Integration: "caddy", RealTime: true},
	{Name: "a unary gRPC call", Integration: "grpc"},
	{Name: "a gRPC stream", Integration: "grpc"},
}

// OwnsNothing lists the other exported names of holder and lock. None acquires a key or opens a gate.
const OwnsNothing = `
	holder.BootClock holder.Holder.Close holder.Holder.Leases holder.Holder.Lookup holder.Holder.Owner holder.Holder.WriteMetrics
	holder.Lease.Done holder.Lease.Epoch holder.Lease.Err holder.Lease.Forget holder.Lease.ForgottenAtEpoch holder.Lease.Key
	holder.Lease.Live holder.Lease.Owner holder.Lease.Release holder.Lease.ReleaseForgotten holder.Lease.TTL`
