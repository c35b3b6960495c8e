package waiting

import (
	"context"
	"sync"
	"time"

	"example.com/tenure/internal/fleet/task"
)

// The pause between two probes of an unreachable owner doubles from firstPause to longestPause.
const (
	firstPause   = 2 * time.Millisecond
	longestPause = 200 * time.Millisecond
)

// A Path leads to one server of an owner. An owner can have another port for calls that are
// not HTTP requests, and each port can fail alone.
type Path struct {
	Owner string
	HTTP  bool
}

// An Outage is a time in which a path gives no connection. One probe dials for all requests
// that wait for it.
type Outage struct {
	Reason string // for the error of a request that stops waiting
	// Over is closed when the outage ends.
	Over <-chan struct{}
	// Try regularly chooses one waiting request to try the path, because a request can succeed
	// where a probe does not.
	Try <-chan struct{}

	ctx context.Context
	end context.CancelFunc
}

// Outages holds the current outages. The zero value is ready for concurrent use.
type Outages struct{ byPath sync.Map }

// Of returns the outage of a path, or nil.
func (all *Outages) Of(path Path) *Outage {
	found, _ := all.byPath.Load(path)
	if o, ok := found.(*Outage); ok && o.ctx.Err() == nil {
		return o
	}
	return nil
}

// End ends the outage of a path that a request has used, if there is one.
func (all *Outages) End(path Path) {
	if o := all.Of(path); o != nil {
		o.end()
	}
}

// Begin starts an outage, unless the path has one. The outage ends when probe succeeds, or
// when no request waits for it any more.
func (all *Outages) Begin(work *task.Group, path Path, reason string, probe func(context.Context) error) {
	ctx, end := context.WithCancel(work.Life)
	try := make(chan struct{})
	_, exists := all.byPath.LoadOrStore(path, &Outage{Reason: reason, Over: ctx.Done(), Try: try, ctx: ctx, end: end})
	if exists {
		end()
		return
	}
	go func() {
		defer end()
		defer all.byPath.Delete(path)
		for !respondsWithin(ctx, work.Patience/2, probe) && ctx.Err() == nil {
			select {
			case try <- struct{}{}:
			default:
				return
			}
		}
	}()
}

// respondsWithin calls probe until it succeeds, or the time is up.
func respondsWithin(ctx context.Context, limit time.Duration, probe func(context.Context) error) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for pause := firstPause; ctx.Err() == nil; pause = min(2*pause, longestPause) {
		if probe(ctx) == nil {
			return true
		}
		task.Sleep(ctx, pause)
	}
	return false
}
