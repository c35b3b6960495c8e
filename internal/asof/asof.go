// Package asof lets a command read histories as of its start. A state that it has chosen then
// does not expire while it waits for a lease or works on other tenants.
package asof

import (
	"context"
	"time"
)

type startKey struct{}

// Now returns a context in which no state expires from now on, unless a sweep deletes it.
func Now(ctx context.Context) context.Context { return context.WithValue(ctx, startKey{}, time.Now()) }

// Elapsed returns the time since [Now] created the context, or 0.
func Elapsed(ctx context.Context) time.Duration {
	if start, ok := ctx.Value(startKey{}).(time.Time); ok {
		return time.Since(start)
	}
	return 0
}
