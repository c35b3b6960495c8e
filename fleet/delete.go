package fleet

import (
	"context"
	"errors"
	"fmt"

	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/local"
	"example.com/tenure/internal/fleet/operate"
	"example.com/tenure/internal/fleet/state"
)

// Create opens a tenant on the replica that is responsible for it, and tells Config.Open
// through [Creating] that the tenant may be new. It does not call Demand.Exists. An Open
// that otherwise returns [ErrNoTenant] for a tenant without data thus makes Create the
// only way to add one.
//
// Create also succeeds if the tenant exists, so repeat it after an error. It forwards like
// [Fleet.Delete], and has the errors of [Fleet.Do].
func (f *Fleet[T]) Create(ctx context.Context, tenant string) error {
	_, err := f.invokeBuiltin(ctx, invocation{tenant: tenant, method: createMethod, builtin: true})
	return err
}

// Creating reports whether ctx belongs to a call of Config.Open for which [Fleet.Create] waits.
func Creating(ctx context.Context) bool { return local.Creating(ctx) }

// Delete deletes a tenant of an [OnDemand] fleet. It holds new requests, waits
// for running ones, closes the tenant and calls Config.Erase under a new epoch.
// It calls neither Exists nor Open, and cancels a running Open, so a damaged or
// unknown tenant can be deleted.
//
// If Delete returns nil, the tenant's data is never read again. After an error the data is either intact or
// empty: call Delete again. A later request opens an empty tenant unless Open rejects the name, so remove the
// account first. To let an operator undo a deletion, see durable.Store.SetKeepDeleted.
//
// A rejection by Demand.Exists is not enough, because Exists may have accepted the name a moment
// earlier. Call Delete outside the tenant's own requests and alarms. If the tenant's Open, Close or
// request hangs on every replica, Delete fails until one of them restarts.
//
// If another replica is responsible and serves [Fleet.Calls], Delete forwards to it, and
// returns that replica's error as a [*CallError]. If it does not serve them, or runs
// 0.3.0 or earlier, the error is an [*ElsewhereError]. [DeleteTenant] needs no such server.
//
// The error matches [errors.ErrUnsupported] if the fleet is not on-demand, if Erase is
// nil, or if ctx belongs to a request of the same tenant.
func (f *Fleet[T]) Delete(ctx context.Context, tenant string) error {
	_, err := f.invokeBuiltin(ctx, invocation{tenant: tenant, method: deleteMethod, builtin: true})
	return err
}

// DeleteTenant makes the responsible replica of the fleet with that name run [Fleet.Delete].
// It works in any process that can reach the cluster, and takes a few commits longer. It
// retries while the tenant is unavailable, until ctx is cancelled.
//
// The error matches [errors.ErrUnsupported] if the fleet is not on-demand, if Erase is nil,
// or if the responsible replica runs 0.3.0 or earlier.
func DeleteTenant(ctx context.Context, c Cluster, fleet, tenant string) error {
	if err := validateName("name", fleet, 64); err != nil {
		return err
	}
	return operate.Delete(ctx, c, fleet, tenant)
}

// The built-in methods cross the hop like typed calls, but need no open tenant.
const (
	createMethod = "Create"
	deleteMethod = "Delete"
)

func (f *Fleet[T]) invokeBuiltin(ctx context.Context, c invocation) (Outcome, error) {
	call := Call[T]{Tenant: c.tenant, Method: c.method, Delete: c.method == deleteMethod, create: c.method == createMethod}
	if !call.Delete && !call.create {
		return NotExecuted, fmt.Errorf("replica %s has no built-in method %.64q: %w", f.cfg.Replica, c.method, errors.ErrUnsupported)
	}
	call.Serve = func(context.Context, T, *holder.Lease) error { return nil }
	var referral error // referral names the responsible replica if it served no calls at the last attempt.
	if !c.received {
		call.Forward = func(ctx context.Context, to Hop) (Outcome, error) {
			referral = nil
			if !f.servesBuiltins(to) {
				referral = to.to
				if f.mayServeBuiltinsSoon(to) {
					return NotExecuted, nil
				}
				return Done, referral
			}
			_, outcome, err := f.forwardCall(ctx, to, c)
			if _, final := err.(*CallError); final { // Route must not retry the other replica's result
				return Done, err
			}
			return outcome, err
		}
	}
	outcome, err := f.Route(ctx, call)
	if outcome == NotExecuted && referral != nil {
		return Done, referral
	}
	return outcome, err
}

// mayServeBuiltinsSoon reports whether another replica may be between Join and Calls. It probably
// runs the same program as this one.
func (f *Fleet[T]) mayServeBuiltinsSoon(to Hop) bool {
	f.mu.Lock()
	servesCalls := f.attrs.Has(callsAttr)
	f.mu.Unlock()
	return servesCalls && read(f, func(t *state.Table) bool { return t.Peer(to.ID()).Deletes() })
}

func (f *Fleet[T]) servesBuiltins(to Hop) bool {
	return read(f, func(t *state.Table) bool {
		p := t.Peer(to.ID())
		// For a replica that no longer runs, the hop fails and Route tries again.
		return p.Attrs.Has(callsAttr) && p.Deletes() || !p.Runs()
	})
}
