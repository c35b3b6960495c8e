package crash

import (
	"context"
	"sync/atomic"
)

var liveness atomic.Pointer[func(context.Context)]

// SetLiveness is for a process whose tenants run in another process, which can freeze long
// before it is killed. await must return once that process has responded again, or is gone
// and can lose no more evidence. A probation then lasts until await has returned.
func SetLiveness(await func(context.Context)) { liveness.Store(&await) }

// awaitLiveness returns immediately unless SetLiveness was called.
func awaitLiveness(ctx context.Context) {
	if await := liveness.Load(); await != nil {
		(*await)(ctx)
	}
}
