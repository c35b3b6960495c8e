// Package task runs the background work of a fleet replica and contains
// service callbacks that panic or hang.
package task

import (
	"context"
	"errors"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/permit"
)

// Retry is the pause after the lease cluster did not respond.
const Retry = 200 * time.Millisecond

// Sign holds the options of every fleet key except tenant keys. Such a key
// states a fact while it is held and leaves no record. It needs no permit, so a
// replica remains a member, and can report its trouble, while the store is down.
const Sign = holder.OneOff | holder.Presence | permit.Exempt

// A Group tracks the goroutines of one replica.
type Group struct {
	sync.WaitGroup
	Life     context.Context // cancelled when the replica closes
	TTL      time.Duration
	Patience time.Duration
}

// Finishing returns a context for what is asked of the cluster even once Close has begun. It ends
// after a TTL, and from Close on after the Patience: what could not be released until then expires.
func (g *Group) Finishing() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(context.Background(), g.TTL)
	forget := context.AfterFunc(g.Life, func() {
		Sleep(ctx, g.Patience)
		cancel()
	})
	return ctx, func() { forget(); cancel() }
}

// ReleaseAll ends keys that only say something.
func (g *Group) ReleaseAll(leases []*holder.Lease) {
	if len(leases) == 0 {
		return
	}
	ctx, cancel := g.Finishing()
	defer cancel()
	var all sync.WaitGroup
	for _, l := range leases[1:] {
		all.Go(func() { _ = l.Release(ctx) }) // else it expires
	}
	_ = leases[0].Release(ctx)
	all.Wait()
}

// Sleep waits for d or until ctx ends.
func Sleep(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}

// Tick waits for the next multiple of period, or until ctx is cancelled. Waking an idle process
// costs more than a periodic check, so the checks that use Tick share their wakeups.
func Tick(ctx context.Context, period time.Duration) {
	Sleep(ctx, time.Until(time.Now().Truncate(period).Add(period)))
}

// grid is the period of the checks of a replica's node and of its seat.
const grid = 200 * time.Millisecond

// Rest waits for at most d, which must exceed 200 ms, and returns at an instant at which the process
// wakes anyway. Unlike [Tick], it lets each replica keep its own phase.
func Rest(ctx context.Context, d time.Duration) {
	Sleep(ctx, time.Until(time.Now().Add(d).Truncate(grid)))
}

// Insist repeats a call while the cluster is unavailable, until the replica closes.
func (g *Group) Insist(call func(context.Context) error) {
	for {
		ctx, cancel := g.Finishing()
		err := call(ctx)
		cancel()
		if !errors.Is(err, tenure.ErrUnavailable) || g.Life.Err() != nil {
			return
		}
		Sleep(g.Life, Retry)
	}
}

// Signal leaves a token in a channel of capacity one.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
