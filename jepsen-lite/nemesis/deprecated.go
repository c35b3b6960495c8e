package nemesis

import (
	"context"

	"example.com/tenure/jepsen-lite/history"
)

// A Journal records faults.
//
// Deprecated: Its methods are part of [Arena].
type Journal interface {
	Record(e history.Event)
	NextID() uint64
}

// A RateSetter changes the clock rate of a host.
//
// Deprecated: A [Nemesis] does not call it. Handle clock faults in Arena.Take.
type RateSetter interface {
	SetRate(ctx context.Context, host string, rate float64) error
}

// A Stopper stops a process at a point of its work.
//
// Deprecated: A [Nemesis] does not call it. Implement Arena.Await.
type Stopper interface {
	StopAt(ctx context.Context, host, point string) error
}

// A Transferer transfers leadership to a node.
//
// Deprecated: A [Nemesis] does not call it. Handle transfers in Arena.Take.
type Transferer interface {
	Transfer(ctx context.Context, node string) error
}
