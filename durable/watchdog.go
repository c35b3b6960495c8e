package durable

import (
	"context"
	"time"
)

// A watchdog is a context that gives consecutive calls their timeouts with one timer, which
// saves five allocations for each write. It must not be used concurrently.
type watchdog struct {
	context.Context // the parent

	limited context.Context // nil before the first call, and after a timeout
	timer   *time.Timer     // cancels limited
}

// callWithin calls call with a context that is cancelled after timeout, and reports
// whether that context was cancelled.
func callWithin(ctx context.Context, timeout time.Duration, call func(context.Context) error) (cancelled bool, err error) {
	w, ok := ctx.(*watchdog)
	if !ok {
		limited, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		err = call(limited)
		return limited.Err() != nil, err
	}
	if w.limited == nil {
		limited, cancel := context.WithCancel(w.Context)
		w.limited, w.timer = limited, time.AfterFunc(timeout, cancel)
	} else {
		w.timer.Reset(timeout)
	}
	err = call(w.limited)
	cancelled = w.limited.Err() != nil
	if !w.timer.Stop() {
		w.limited = nil
	}
	return cancelled, err
}
