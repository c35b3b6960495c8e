package relay

import (
	"context"
	"math"
	"time"

	"example.com/tenure/jepsen-lite/plan"
)

// Cut blocks traffic from one host to another.
//
// Deprecated: Use [Net.Strike].
func (n *Net) Cut(from, to string) (heal func()) {
	return n.impair(&plan.Fault{Kind: plan.Partition}, from, to)
}

// Slow delays traffic from one host to another.
//
// Deprecated: Use [Net.Strike].
func (n *Net) Slow(from, to string, delay, jitter time.Duration) (heal func()) {
	return n.impair(&plan.Fault{Kind: plan.Slow, Delay: plan.Duration(delay), Jitter: plan.Duration(jitter)}, from, to)
}

// Throttle limits the bandwidth from one host to another.
//
// Deprecated: Use [Net.Strike].
func (n *Net) Throttle(from, to string, bytesPerSecond int64) (heal func()) {
	return n.impair(&plan.Fault{Kind: plan.Throttle, Bytes: int(min(bytesPerSecond, math.MaxInt))}, from, to)
}

// HalfOpen closes connections at far without notifying near.
//
// Deprecated: Use [Net.Strike].
func (n *Net) HalfOpen(near, far string) (heal func()) {
	return n.impair(&plan.Fault{Kind: plan.HalfOpen}, near, far)
}

// Reset resets every connection between two hosts.
//
// Deprecated: Use [Net.Strike].
func (n *Net) Reset(ctx context.Context, a, b string) error { return n.reset(ctx, a, b) }
