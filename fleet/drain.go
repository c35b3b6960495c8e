package fleet

import (
	"context"

	"example.com/tenure/internal/fleet/task"
)

// Drain hands every tenant over to the other replicas, and returns when this one
// has none. Requests are answered all the time: here, or by passing them on.
// Close the fleet after it, when no more requests come.
//
// Where no other replica can take them, the tenants are given up: they are
// served again when one comes. While others warm up for them Drain waits, until none has
// gone over for longer than a Warm may take: the rest are given up then. One whose Open, Close
// or requests hang is waited for until its lease has expired, and it can be served elsewhere.
// When ctx ends Drain returns its error, and what is left goes with Close.
//
// An [OnDemand] tenant that has been idle for a minute is closed instead of moved.
//
// The error names every tenant whose Close failed or still hangs, and wraps the causes.
// Close the fleet after an error, too.
func (f *Fleet[T]) Drain(ctx context.Context) error {
	f.tenants.BeginDrain(ctx)
	f.leave()
	defer f.markDrained()
	return f.tenants.Drain(ctx)
}

// leave tells the others that this replica leaves. It doesn't wait. From now on
// it takes no tenant, also before any table says so.
func (f *Fleet[T]) leave() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.leaves() {
		return
	}
	f.startLeaving()
	task.Signal(f.reannounce)
	f.tenants.Leave()
}

// leaves reports whether the replica has begun to leave.
func (f *Fleet[T]) leaves() bool { return f.leaving.Err() != nil }
