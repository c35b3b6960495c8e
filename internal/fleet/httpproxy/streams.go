package httpproxy

import (
	"context"
	"sync/atomic"
	"time"
)

// Streams says how a drain ends the streams that this replica forwards. It may be zero.
type Streams struct {
	// Emptied is cancelled when the replica has handed its tenants over. From then on, a
	// tunnel ends once it has been silent for SocketIdle, unless that is 0.
	Emptied    context.Context
	SocketIdle time.Duration
	// Cut is called for each stream that is still running at Proxy.Drained.
	Cut func(route string)
}

func (a *attempt) reportCut() {
	if cut := a.proxy.Streams.Cut; cut != nil {
		cut(a.r.Pattern)
	}
}

// An activity counts the writes to it.
type activity struct{ writes atomic.Uint64 }

func (a *activity) Write(p []byte) (int, error) {
	a.writes.Add(1)
	return len(p), nil
}

// stopWhenIdle keeps a silent tunnel from delaying the shutdown for the whole grace period.
func (a *attempt) stopWhenIdle(used *activity) (release func() bool) {
	streams := a.proxy.Streams
	if streams.SocketIdle == 0 {
		return func() bool { return false }
	}
	return context.AfterFunc(streams.Emptied, func() {
		for a.ctx.Err() == nil {
			before := used.writes.Load()
			select {
			case <-time.After(streams.SocketIdle):
			case <-a.ctx.Done():
			}
			if used.writes.Load() == before {
				a.cancel()
			}
		}
	})
}
