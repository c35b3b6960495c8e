package fleet

import (
	"context"

	"example.com/tenure/internal/fleet/task"
)

// Drain hands every tenant over to the other replicas, and returns when this one has
// none. The replica keeps serving and forwarding requests. Stop the server afterwards,
// and then call [Fleet.Close].
//
// With Config.Addr, Drain finally waits until no replica has forwarded a request to this
// one for 100 ms, but at most 1 s. Cancelling ctx ends this wait without an error.
//
// Tenants that no replica can take are closed and released. So are the remaining ones
// if none has moved for longer than a Warm and Config.Grace may take. For a tenant whose Open, Run, Close
// or request hangs, Drain waits until its lease has expired. If ctx is cancelled, Drain
// returns its error and leaves the remaining tenants to Close.
//
// Unless Config.Patience is set, the deadline of ctx decides how long finite requests may run.
// Allow 50 s, which gives the times under "Long requests" in docs/reference/fleet.md. Without a
// deadline, a tenant with a long request holds new requests after 4 s.
//
// An [OnDemand] tenant that has been idle for a minute is closed instead of moved.
//
// The error names every tenant whose Close failed or still hangs, and wraps the causes.
// Close the fleet after an error, too.
func (f *Fleet[T]) Drain(ctx context.Context) error {
	if f.peers.local.StoppedListening() && f.tenants.OpenCount() > 0 {
		f.cfg.Logger.Warn("the server has stopped before Drain, so forwarded requests fail; call Drain first, or use package service")
	}
	f.tenants.BeginDrain(ctx)
	f.leave()
	defer f.markDrained()
	err := f.tenants.Drain(ctx)
	if f.cfg.Addr != "" {
		// Other replicas learn of the last move a moment late, so wait until they have stopped forwarding
		// requests here. The silence must exceed longestPause, within which a sender retries a declined request.
		f.peers.forwarded.Await(ctx, 2*longestPause)
	}
	return err
}

// leave starts to announce that this replica is leaving, and does not wait for the announcement. The replica
// accepts no tenant from now on, even before its member key has changed.
func (f *Fleet[T]) leave() {
	f.tenants.Leave(f.startLeaving)
	task.Signal(f.reannounce)
}

// leaves reports whether the replica has begun to leave.
func (f *Fleet[T]) leaves() bool { return f.leaving.Err() != nil }
