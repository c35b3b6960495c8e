package holder

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure"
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
	parent context.Context
	to     *boundContext // nil if it was created cancelled
}

// Done checks the gate, and returns the context's channel.
func (b *binding) Done() <-chan struct{} {
	b.check()
	return b.Context.Done()
}

// Err checks the gate, and returns the context's error.
func (b *binding) Err() error {
	b.check()
	return b.Context.Err()
}

// Value checks the gate when package context looks for b's cause. In Go 1.25,
// [context.Cause] does that before it calls Err.
func (b *binding) Value(key any) any {
	value := b.Context.Value(key)
	if value == b.Context {
		b.check()
	}
	return value
}

// String keeps package fmt from reading fields that other goroutines write.
func (b *binding) String() string { return fmt.Sprint(b.Context) }

// check cancels b if the gate has closed. That also holds if the goroutine that is ending
// the lease's contexts has been preempted.
func (b *binding) check() {
	if b.Context.Err() != nil {
		return
	}
	if err := b.parent.Err(); err != nil { // the context of an outer lock checks its own gate
		cause := context.Cause(b.parent) // waits until the parent's canceller has reached b
		if err == context.Canceled {
			b.cancel(cause)
		}
	}
	if cause := b.to.check(); cause != nil {
		b.cancel(cause)
	}
}

// returned stands for the binding of a context of which nobody had asked when
// Do returned.
var returned = new(binding)

// Done returns a channel that is closed when the caller's context has ended,
// the gate has closed or Do has returned.
func (c *workContext) Done() <-chan struct{} { return c.bind().Done() }

// Err returns why Done is closed, or nil.
func (c *workContext) Err() error { return c.bind().Err() }

// cancellable returns itself only for the key with which package context looks for a cause.
var cancellable, _ = context.WithCancel(context.Background())

// Value returns the caller's value for key. A search for the cause binds c, because
// [context.Cause] begins with that in Go 1.25.
func (c *workContext) Value(key any) any {
	if cancellable.Value(key) != nil {
		return c.bind().Value(key)
	}
	return c.Context.Value(key)
}

// String is like [binding.String].
func (c *workContext) String() string { return fmt.Sprintf("%T.Do", c.Context) }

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
	return b, func(cause error) {
		b.cancel(cause)
		b.end()
	}
}

func (l *Lease) derive(parent context.Context) *binding {
	b := &binding{parent: parent, to: l.boundContext()}
	b.Context, b.cancel = context.WithCancelCause(parent)
	b.to.add(b)
	if cause := b.to.cause.Load(); cause != nil {
		b.cancel(cause)
	}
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

// A boundContext is a lease's context. It is set with the holder's lock held. Any goroutine
// that finds the gate closed can cancel it without that lock.
type boundContext struct {
	context.Context
	cancel context.CancelCauseFunc
	lease  *Lease
	cause  atomic.Pointer[tenure.FencedError] // set once, before any cancellation

	// mu is not held during a cancellation, which calls Done on the cancelled context's parent.
	mu      sync.Mutex
	derived map[*binding]struct{}
}

// Done checks the gate, and returns the context's channel.
func (c *boundContext) Done() <-chan struct{} {
	c.check()
	return c.Context.Done()
}

// Err checks the gate, and returns the context's error.
func (c *boundContext) Err() error {
	c.check()
	return c.Context.Err()
}

// Value is like [binding.Value].
func (c *boundContext) Value(key any) any {
	value := c.Context.Value(key)
	if value == c.Context {
		c.check()
	}
	return value
}

// String is like [binding.String].
func (c *boundContext) String() string { return fmt.Sprint(c.Context) }

// check returns nil while the gate is open. Otherwise it cancels c and returns the cause.
func (c *boundContext) check() *tenure.FencedError {
	if l := c.lease; c.cause.Load() == nil {
		if l.gate.isOpen(l.holder.clock) {
			return nil
		}
		first := c.cause.CompareAndSwap(nil, l.fenced())
		if first {
			c.end()
		}
	}
	cause := c.cause.Load()
	if c.Context.Err() == nil {
		c.cancel(cause)
	}
	return cause
}

// add registers b for end, which may have run already.
func (c *boundContext) add(b *binding) {
	c.mu.Lock()
	defer c.mu.Unlock()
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

// end cancels the context and all that derive from it. The cause must be set.
func (c *boundContext) end() {
	c.mu.Lock()
	derived := slices.Collect(maps.Keys(c.derived))
	c.mu.Unlock()
	cause := c.cause.Load()
	for _, b := range derived {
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
// Its Err and Done methods read the clock. A call that begins after the fence therefore
// reports the cancellation, however starved the process is. The same holds for the contexts
// of [Lease.Do] and [Lease.WithContext]. A channel from an earlier call of Done, and a context
// from [context.WithCancel] or [context.WithTimeout], end with the first such call or when
// the runtime runs the holder's timer. Only the gate allows an acknowledgement.
func (l *Lease) Context() context.Context { return l.boundContext() }

func (l *Lease) boundContext() *boundContext {
	if live := l.bound.Load(); live != nil && l.gate.pass(l.holder.clock) && live.cause.Load() == nil {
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
	if live == nil || live.cause.Load() != nil {
		l.unbind() // completes a cancellation that a check has begun
		live = &boundContext{lease: l}
		live.Context, live.cancel = context.WithCancelCause(context.Background())
		l.bound.Store(live)
	}
	if !l.gate.pass(h.clock) {
		l.unbind()
		return live
	}
	h.review(l, l.gate.read(h.clock))
	return live
}

// unbind cancels the lease's context, if there is one, because the gate is
// closed.
func (l *Lease) unbind() {
	if live := l.bound.Swap(nil); live != nil {
		live.cause.CompareAndSwap(nil, l.fenced())
		live.end()
	}
}

// unbindIfPast cancels the lease's context if the fence has passed.
func (l *Lease) unbindIfPast(now time.Duration) {
	if now >= l.fence {
		l.unbind()
	}
}
