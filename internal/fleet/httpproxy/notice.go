package httpproxy

import (
	"context"
	"sync/atomic"

	"example.com/tenure/internal/ctxwait"
)

// A handlerContext is the context that a handler gets. It records whether the handler can have
// noticed a cancellation. If not, the handler has finished its work as if there had been none.
type handlerContext struct {
	context.Context
	read    Gate // read is nil unless the request is a read, which can run again.
	noticed atomic.Bool
}

// watch records that the handler has a way to notice a cancellation, now or later.
func (c *handlerContext) watch() {
	if !c.noticed.Swap(true) && c.read != nil {
		c.read.MarkRepeatable()
	}
}

// report records an error that the handler is about to get, and returns it.
func (c *handlerContext) report(err error) error {
	if err != nil {
		c.noticed.Store(true)
	}
	return err
}

func (c *handlerContext) Done() <-chan struct{} {
	c.watch()
	return c.Context.Done()
}

func (c *handlerContext) Err() error { return c.report(c.Context.Err()) }

func (c *handlerContext) Value(key any) any {
	value := c.Context.Value(key)
	switch value.(type) {
	case context.Context, Gate: // context.Cause and fleet.BeforeSend look up values of these types.
		c.watch()
	}
	return value
}

// Wait implements [ctxwait.Waiter]. It need not call watch, because its caller uses Done if Wait returns
// false.
func (c *handlerContext) Wait(ready <-chan struct{}) bool {
	waiter, ok := c.Context.(ctxwait.Waiter)
	return ok && waiter.Wait(ready)
}
