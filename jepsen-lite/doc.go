// Package jepsenlite injects faults into a service or a lease cluster, and checks that
// each key has at most one owner and that no acknowledged write is lost.
//
// [Run] tests your own service from a Go test. You supply a [Fleet], an adapter that
// starts replicas and sends them writes and reads:
//
//	func TestUnderFaults(t *testing.T) {
//		jepsenlite.Run(t, jepsenlite.Config{Fleet: &myFleet{}, TTL: 2 * time.Second})
//	}
//
// A run first aims faults at owners. For example, it pauses an owner with writes in
// flight, waits for a takeover, resumes the old owner, and reopens and reads the keys.
// It then restarts each replica gracefully, and random faults follow. The checks see
// only what clients see. A run needs loopback
// networking and no privileges. See docs/guides/fault-testing.md for the command that
// tests an HTTP service or a worker without an adapter, and for a Go test that executes it.
//
// [RunPlan] tests Tenure itself. Package plan generates a schedule of faults, package
// virtual or process runs it, package history records it, package check evaluates the
// history, and package report presents the result.
package jepsenlite
