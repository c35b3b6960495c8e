package link

import "context"

type listenerKey struct{}

// WithListener returns a context for fleet.Join, whose caller promises to call
// Fleet.Listener before it accepts a connection. The replica then announces
// [Handshake] from the start, so that no peer connects without it.
func WithListener(ctx context.Context) context.Context {
	return context.WithValue(ctx, listenerKey{}, true)
}

// HasListener reports whether ctx comes from [WithListener].
func HasListener(ctx context.Context) bool { return ctx.Value(listenerKey{}) != nil }
