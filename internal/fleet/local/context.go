package local

import (
	"context"
	"sync"
	"sync/atomic"

	"example.com/tenure"
	"example.com/tenure/holder"
)

// inside is the key of a context that belongs to a request of the tenant. The zero
// value stands for any tenant.
type inside struct{ tenant string }

// gateKey is the context key of a request's Gate.
type gateKey struct{}

type backgroundKey struct{}

// WithBackground marks the requests that use ctx as background work.
func WithBackground(ctx context.Context) context.Context {
	return context.WithValue(ctx, backgroundKey{}, true)
}

// IsBackground reports whether ctx has the mark of WithBackground.
func IsBackground(ctx context.Context) bool { return ctx.Value(backgroundKey{}) != nil }

type repeatedKey struct{}

// WithRepeated marks a request that a close has cancelled, and that runs again. A closing
// tenant does not admit it, because the close would cancel it again.
func WithRepeated(ctx context.Context) context.Context {
	return context.WithValue(ctx, repeatedKey{}, true)
}

// isRepeated reports whether ctx has the mark of WithRepeated. Nested calls do not inherit the mark.
func isRepeated(ctx context.Context) bool { return ctx.Value(repeatedKey{}) != nil && !Nested(ctx) }

// Nested reports whether ctx belongs to a running request of any tenant.
func Nested(ctx context.Context) bool { return ctx.Value(inside{}) != nil }

// WithNested marks the context of a call that a request on another replica has made.
// The mark ends with ctx, so that work which outlives the call does not inherit it.
func WithNested(ctx context.Context) context.Context { return nestedContext{ctx} }

type nestedContext struct{ context.Context }

func (c nestedContext) Value(key any) any {
	if key == (inside{}) && c.Err() == nil {
		return true
	}
	return c.Context.Value(key)
}

// A requestContext is cancelled with its parent, with the lease, with the tenancy, and at the end of the
// request. Registering with all of them costs more than the rest of a request, so bind registers lazily: when
// Done is called, or when Err finds a cancellation. The tenancy needs no registration, because it has a list
// of its requests.
type requestContext struct {
	context.Context // the parent
	tenant          string
	lease           *holder.Lease
	tenancy         context.Context
	gate            Gate

	mu          sync.Mutex // guards changed, and serializes bind, followTenancy and end
	ended       atomic.Bool
	interrupted atomic.Bool
	isBound     atomic.Bool                     // bound and cancel are set
	detached    atomic.Pointer[detachedContext] // see Request.Detach
	bound       context.Context
	cancel      context.CancelCauseFunc
	changed     chan struct{} // Wait creates this channel, and bind or end closes it.
}

// A detachedContext has the values of a request, and outlasts the request's caller.
type detachedContext struct {
	context.Context
	cancel context.CancelCauseFunc
	values context.Context
}

func (c *detachedContext) Value(key any) any { return c.values.Value(key) }

// Wait implements ctxwait.Waiter. It selects on each source of cancellation, which avoids the cost of bind.
func (c *requestContext) Wait(ready <-chan struct{}) bool {
	c.mu.Lock()
	if c.isBound.Load() || c.ended.Load() {
		c.mu.Unlock()
		return false
	}
	if c.changed == nil {
		c.changed = make(chan struct{})
	}
	changed := c.changed
	c.mu.Unlock()
	select {
	case <-ready:
		return true
	case <-changed:
	case <-c.Context.Done():
	case <-c.tenancy.Done():
	case <-c.lease.Context().Done():
	}
	return false
}

func (c *requestContext) wakeWaitersLocked() {
	if c.changed != nil {
		close(c.changed)
		c.changed = nil
	}
}

func (c *requestContext) Done() <-chan struct{} { return c.bind().Done() }

func (c *requestContext) Err() error {
	if !c.isBound.Load() && !c.ended.Load() && c.Context.Err() == nil && c.tenancy.Err() == nil && c.lease.AssertHeld() == nil {
		return nil
	}
	return c.bind().Err()
}

func (c *requestContext) Value(key any) any {
	if in, ok := key.(inside); ok && (in.tenant == "" || in.tenant == c.tenant) && !c.ended.Load() {
		return true
	}
	if key == (gateKey{}) {
		return c.gate
	}
	if c.isBound.Load() {
		// context.Cause and derived contexts find the cancellable context through Value.
		return c.bound.Value(key)
	}
	return c.Context.Value(key)
}

func (c *requestContext) bind() context.Context {
	if c.isBound.Load() {
		return c.bound
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isBound.Load() {
		return c.bound
	}
	c.bound, c.cancel = c.lease.WithContext(c.Context)
	if c.ended.Load() {
		c.cancel(nil)
	} else if c.tenancy.Err() != nil {
		c.cancel(context.Cause(c.tenancy))
	}
	c.isBound.Store(true)
	c.wakeWaitersLocked()
	return c.bound
}

// followTenancy cancels the request after its tenancy was cancelled. If it is not bound
// yet, Err and bind will notice.
func (c *requestContext) followTenancy() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isBound.Load() {
		c.cancel(context.Cause(c.tenancy))
	}
}

// interrupt cancels this request alone, because its tenant has to close.
func (c *requestContext) interrupt() {
	c.interrupted.Store(true)
	c.bind()
	c.cancel(ErrMoved)
	if detached := c.detached.Load(); detached != nil {
		detached.cancel(ErrMoved)
	}
}

// closeCause returns why a close has cancelled the request, or nil.
func (c *requestContext) closeCause() error {
	if c.interrupted.Load() {
		return ErrMoved
	}
	return context.Cause(c.tenancy)
}

// leaseCause returns why the lease has cancelled the request, or nil. The lease may have
// resumed since. A request that is not bound cannot have seen that cancellation.
func (c *requestContext) leaseCause() error {
	if !c.isBound.Load() {
		return nil
	}
	if cause, ok := context.Cause(c.bound).(*tenure.FencedError); ok {
		return cause
	}
	return nil
}

func (c *requestContext) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended.Store(true)
	if detached := c.detached.Load(); detached != nil {
		detached.cancel(nil)
	}
	c.wakeWaitersLocked()
	if c.isBound.Load() {
		c.cancel(nil)
	}
}
