// Package linger defines how long an idle leader delays a batch of renewals, so that later
// batches share its commit. A holder must not take that delay for a sign of load.
package linger

import "time"

const (
	// Max is the longest delay.
	Max = 40 * time.Millisecond
	// MinBatch is the smallest batch that waits. A caller may be waiting for a smaller one.
	MinBatch = 16
	// ttlShare is the fraction of the TTL, as a divisor, that limits the delay.
	ttlShare = 250
)

// For returns the delay of a batch with the given size and shortest TTL.
func For(renewals int, ttl time.Duration) time.Duration {
	if renewals < MinBatch {
		return 0
	}
	return min(Max, ttl/ttlShare)
}
