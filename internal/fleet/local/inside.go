package local

import "context"

// WithInside marks a call as made by a running request of the tenant, for a caller that
// does not have that request's context. A closing tenant still admits such a call, because the tenant waits
// for the request, and the request waits for the call.
func WithInside(ctx context.Context, tenant string) context.Context {
	return context.WithValue(WithNested(ctx), inside{tenant}, true)
}
