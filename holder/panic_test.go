package holder_test

import (
	"context"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
)

func TestCleanupAfterPanic(t *testing.T) {
	var missing context.Context
	broken := func(context.Context, request, func() []tenure.Result) []tenure.Result { panic("a bug in a wrapper") }
	for name, call := range map[string]func(*bubble, *holder.Lease){
		"Acquire": func(b *bubble, _ *holder.Lease) { _, _ = b.Acquire(missing, "other") },
		"Forget":  func(_ *bubble, l *holder.Lease) { _, _ = l.Forget(missing) },
		"Release": func(_ *bubble, l *holder.Lease) { _ = l.Release(missing) },
		"Close":   func(b *bubble, _ *holder.Lease) { _ = b.Close(missing) },
		"Do":      func(b *bubble, l *holder.Lease) { _ = l.Do(b.Context(), nil) },
		"the store's Acquire": func(b *bubble, _ *holder.Lease) {
			b.store.put(broken)
			_, _ = b.Acquire(b.Context(), "other")
		},
		"the store's Release": func(b *bubble, l *holder.Lease) {
			b.store.put(broken)
			_ = l.Release(b.Context())
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, b *bubble) {
				lease := b.acquire(key)
				defer func() {
					if recover() == nil {
						t.Error("the call did not panic")
					}
					b.store.put(nil)
					ctx := b.within(time.Minute)
					if err := lease.Release(ctx); err != nil {
						t.Errorf("Release: %v", err)
					}
					if err := b.Close(ctx); err != nil || ctx.Err() != nil {
						t.Errorf("Close returned %v, and its context's error is %v", err, ctx.Err())
					}
				}()
				call(b, lease)
			})
		})
	}
}
