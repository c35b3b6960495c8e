package holder

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// A workContext is the context of one Do. It is bound to the lease only when
// somebody asks whether it has ended: most functions of a write path never do,
// and need not pay for it.
type workContext struct {
	context.Context // of Do's caller
	lease           *Lease
	both            atomic.Pointer[binding] // nil until somebody asks or Do returns
}

// A binding is a context that ends with the caller's and with the lease's.
type binding struct {
	context.Context
	cancel context.CancelCauseFunc
	to     *boundContext // nil if it was created cancelled
}

// returned stands for the binding of a context of which nobody had asked when
// Do returned.
var returned = new(binding)

// Done returns a channel that is closed when the caller's context has ended,
// the gate has closed or Do has returned.
func (c *workContext) Done() <-chan struct{} { return c.bind().Done() }

// Err returns why Done is closed, or nil.
func (c *workContext) Err() error { return c.bind().Err() }

// Value returns the caller's value for key.
func (c *workContext) Value(key any) any {
	if both := c.both.Load(); both != nil && both != returned {
		return both.Value(key) // so that context.Cause finds its cause
	}
	return c.Context.Value(key)
}

// bind returns the context that ends with both. Where several ask first at the
// same moment, or Do returns then, one of them wins, and the others take theirs
// back.
func (c *workContext) bind() context.Context {
	for {
		before := c.both.Load()
		if before != nil && before != returned {
			return before
		}
		both := c.newBinding(before == returned)
		if c.both.CompareAndSwap(before, both) {
			return both
		}
		both.end()
	}
}

// newBinding returns a binding, one that has ended already if Do has returned.
func (c *workContext) newBinding(ended bool) *binding {
	if !ended {
		return c.lease.derive(c.Context)
	}
	ctx, cancel := context.WithCancelCause(c.Context)
	cancel(nil)
	return &binding{Context: ctx, cancel: cancel}
}

// WithContext returns a copy of parent that is also cancelled when [Lease.Context] is,
// with the same cause. Unlike with [context.AfterFunc], that happens before the
// holder sends a release. Call cancel when the work is done.
func (l *Lease) WithContext(parent context.Context) (ctx context.Context, cancel context.CancelCauseFunc) {
	b := l.derive(parent)
	return b.Context, func(cause error) {
		b.cancel(cause)
		b.end()
	}
}

func (l *Lease) derive(parent context.Context) *binding {
	b := &binding{to: l.boundContext()}
	b.Context, b.cancel = context.WithCancelCause(parent)
	b.to.add(b)
	return b
}

func (b *binding) end() {
	b.cancel(nil)
	if b.to != nil {
		b.to.remove(b)
	}
}

// end cancels the context, as Do returns.
func (c *workContext) end() {
	if !c.both.CompareAndSwap(nil, returned) {
		c.both.Load().end()
	}
}

// A boundContext is a lease's context. It is set and cancelled with the holder's
// lock held.
type boundContext struct {
	ctx    context.Context
	cancel context.CancelCauseFunc

	mu      sync.Mutex
	derived map[*binding]struct{}
}

func (c *boundContext) add(b *binding) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		b.cancel(context.Cause(c.ctx))
		return
	}
	if c.derived == nil {
		c.derived = make(map[*binding]struct{})
	}
	c.derived[b] = struct{}{}
}

func (c *boundContext) remove(b *binding) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.derived, b)
}

// end cancels the context and all that derive from it.
func (c *boundContext) end(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for b := range c.derived {
		b.cancel(cause)
	}
	c.cancel(cause)
}

// Context returns a context that lives while the gate is open: it is cancelled
// when the fence passes, when the tenure is lost, and at the call of Release
// or Forget. [context.Cause] then gives a [*tenure.FencedError] that says why.
// If the gate is closed now, the context is cancelled already. After a
// resumption a new call gives a new one.
//
// The cancellation at the fence comes from a timer: a courtesy to stop work
// that is in vain. Only the gate allows to acknowledge.
func (l *Lease) Context() context.Context { return l.boundContext().ctx }

func (l *Lease) boundContext() *boundContext {
	if live := l.bound.Load(); live != nil && l.gate.pass(l.holder.clock) && live.ctx.Err() == nil {
		return live
	}
	return l.holder.bind(l)
}

// bind returns l's context, made now if there is none, or a cancelled one if
// the gate is closed.
func (h *Holder) bind(l *Lease) *boundContext {
	h.mu.Lock()
	defer h.mu.Unlock()
	live := l.bound.Load()
	if live == nil {
		live = &boundContext{}
		live.ctx, live.cancel = context.WithCancelCause(context.Background())
		l.bound.Store(live)
	}
	if !l.gate.pass(h.clock) {
		l.unbind()
		return live
	}
	h.review(l, h.clock.Now())
	return live
}

// unbind cancels the lease's context, if there is one, because the gate is
// closed.
func (l *Lease) unbind() {
	if live := l.bound.Swap(nil); live != nil {
		live.end(l.fenced())
	}
}

// unbindIfPast cancels the lease's context if the fence has passed.
func (l *Lease) unbindIfPast(now time.Duration) {
	if now >= l.fence {
		l.unbind()
	}
}
