package task

import (
	"context"
	"fmt"
	"runtime/debug"
	"time"
)

// A Call is a running callback of the service. A panic becomes its error: otherwise it
// would crash this replica, and then each one that gets the tenant.
type Call struct {
	Returned chan struct{} // closed when the callback has returned
	Err      error         // valid after that
}

// Call starts a callback.
func (g *Group) Call(name string, callback func() error) *Call {
	c := &Call{Returned: make(chan struct{})}
	g.Go(func() {
		defer close(c.Returned)
		c.Err = Guard(name, callback)
	})
	return c
}

// Guard runs a callback in the calling goroutine, and returns a panic as its error.
func Guard(name string, callback func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%s panicked: %v\n%s", name, p, debug.Stack())
		}
	}()
	return callback()
}

// Wait waits for the callback until grace has passed since ctx was cancelled, and
// reports whether it has returned.
func (c *Call) Wait(ctx context.Context, grace time.Duration) bool {
	select {
	case <-c.Returned:
		return true
	case <-ctx.Done():
		return c.WaitFor(grace)
	}
}

// WaitFor waits for the callback for at most d, and reports whether it has returned.
func (c *Call) WaitFor(d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-c.Returned:
		return true
	case <-timer.C:
		return false
	}
}
