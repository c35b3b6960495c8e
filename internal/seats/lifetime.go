package seats

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure"
	"example.com/tenure/node"
)

// A lifetime runs a replica's goroutines, and knows whether the replica is stopping.
type lifetime struct {
	opened  time.Time
	ctx     context.Context // cancelled by end
	cancel  context.CancelFunc
	working context.Context // also cancelled, with the cause, when the node fails
	stop    context.CancelCauseFunc
	leaving atomic.Pointer[time.Time]
	closing atomic.Bool // the replica has released its leases
	rhythm  rhythm

	mu      sync.Mutex // keeps a goroutine from starting after end
	running sync.WaitGroup
}

func newLifetime() *lifetime {
	l := &lifetime{opened: time.Now(), rhythm: rhythm{events: make(chan struct{})}}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.working, l.stop = context.WithCancelCause(l.ctx)
	return l
}

// start runs f in a goroutine that end waits for. It reports false after end.
func (l *lifetime) start(f func(context.Context)) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ctx.Err() != nil {
		return false
	}
	l.running.Go(func() { f(l.ctx) })
	return true
}

// repeat calls step in a new goroutine at every tick, or at every restTick while the replica is idle.
func (l *lifetime) repeat(step func(context.Context)) {
	l.start(func(ctx context.Context) {
		for ctx.Err() == nil {
			step(ctx)
			l.rhythm.await(ctx, time.Now().Add(restTick))
		}
	})
}

// leave makes the replica give up its seat, and take no other.
func (l *lifetime) leave() {
	now := time.Now()
	l.leaving.CompareAndSwap(nil, &now)
	l.rhythm.stir()
}

// leavingFor returns the time since leave, or 0 before it.
func (l *lifetime) leavingFor() time.Duration {
	if since := l.leaving.Load(); since != nil {
		return max(time.Since(*since), 1)
	}
	return 0
}

// fail records that the node has failed, and gives up the seat. The client keeps following the voters, so the
// replica can still renew and release its leases.
func (l *lifetime) fail(err error) {
	l.leave()
	l.stop(err)
}

// err returns why the node has stopped, or nil.
func (l *lifetime) err() error { return context.Cause(l.working) }

// checkRunning returns an error once the node has stopped or the replica is leaving.
func (l *lifetime) checkRunning() error {
	if err := l.err(); err != nil {
		return &tenure.UnavailableError{Reason: "the node has stopped", Err: err}
	}
	if l.leavingFor() > 0 {
		return refuse("the replica is shutting down")
	}
	return nil
}

// end cancels all goroutines, and waits for them.
func (l *lifetime) end() {
	l.stop(node.ErrClosed)
	l.mu.Lock()
	l.cancel()
	l.mu.Unlock()
	l.running.Wait()
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
