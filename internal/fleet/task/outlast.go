package task

import (
	"context"
	"time"
)

// HopSlack is how long a forwarded request outlasts its deadline. The same deadline passes a moment
// later on the owner, whose handler must see that instead of a disconnect, and may still respond.
const HopSlack = 500 * time.Millisecond

// Outlast returns a context that is cancelled with ctx. If the cause is the deadline of ctx,
// it is cancelled only once linger has returned.
func Outlast(ctx context.Context, linger func(context.Context)) (context.Context, context.CancelFunc) {
	if _, limited := ctx.Deadline(); !limited || ctx.Err() != nil {
		return context.WithCancel(ctx)
	}
	longer, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		if ctx.Err() == context.DeadlineExceeded {
			linger(longer)
		}
		cancel(context.Cause(ctx))
	})
	return longer, func() {
		stop()
		cancel(nil)
	}
}
