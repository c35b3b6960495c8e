package local

import (
	"context"
	"sync/atomic"
)

type (
	turnKey     struct{}
	creatingKey struct{}
)

// A callbackContext is the context of a call of Exists or Open. Such a call holds a limiter's turn until it
// returns.
type callbackContext struct {
	context.Context
	returned atomic.Bool
	creating bool
}

func (c *callbackContext) Value(key any) any {
	switch key {
	case turnKey{}, inside{}:
		// The callback's calls count as nested, because the request that waits for the callback may hold one
		// of the MaxRunning slots.
		if !c.returned.Load() {
			return true
		}
	case creatingKey{}:
		return c.creating
	}
	return c.Context.Value(key)
}

// WithTurn marks the context of work that Exists or Open waits for, until end is called. A tenant that such
// work calls skips the limiters' queues. The callback may hold the last turn, so a wait could deadlock.
func WithTurn(ctx context.Context) (marked context.Context, end func()) { return withTurn(ctx, false) }

func withTurn(ctx context.Context, creating bool) (context.Context, func()) {
	c := &callbackContext{Context: ctx, creating: creating}
	return c, func() { c.returned.Store(true) }
}

// HoldsTurn reports whether ctx has the mark of WithTurn.
func HoldsTurn(ctx context.Context) bool { return ctx.Value(turnKey{}) != nil }

// Creating reports whether ctx belongs to a call of Open that began while a Query with Create was waiting.
func Creating(ctx context.Context) bool { return ctx.Value(creatingKey{}) == true }
