package local

import "context"

type arrival struct{}

// WithArrival marks a call that prepares a client's request which has arrived at this
// replica. With affinity, the call wakes its tenant where that request would.
func WithArrival(ctx context.Context) context.Context {
	return context.WithValue(ctx, arrival{}, true)
}

// IsArrival reports whether WithArrival has marked ctx.
func IsArrival(ctx context.Context) bool { return ctx.Value(arrival{}) != nil }
