package lock

import (
	"container/list"
	"context"
	"sync"

	"example.com/tenure/holder"
	"example.com/tenure/internal/slotkey"
)

// A line is the callers of one holder that wait for any slot of a lock. It queues once for each
// slot above 0, however many callers it has, and gives each grant to the oldest caller.
type line struct {
	waiters list.List          // of *waiter
	close   context.CancelFunc // leaves the queues
}

// A waiter is a caller in a line.
type waiter struct {
	line   *line
	entry  *list.Element
	wake   context.CancelFunc
	served *holder.Acquired // nil unless the line has given it a result
}

// lines has the lines that are not empty. It is not part of [Locks], because a replica returns
// new Locks from each call. Its mutex also guards the lines and their waiters.
var lines = struct {
	sync.Mutex
	open map[slots]*line
}{open: make(map[slots]*line)}

// wait returns the first slot that the caller gets. The caller queues for slot 0 itself, as for a
// plain lock, and so has the same timeouts, errors and warnings, and a turn that no one can take.
func (s slots) wait(ctx context.Context) (*holder.Lease, error) {
	ctx, wake := context.WithCancel(ctx)
	defer wake()
	w := s.join(wake)
	lease, err := s.acquireSlot(ctx, s.key, queue)
	lines.Lock()
	defer lines.Unlock()
	if w.served == nil {
		s.leave(w)
		return lease, err
	}
	if lease != nil {
		s.pass(w.line, holder.Acquired{Lease: lease})
	}
	return w.served.Lease, w.served.Err
}

func (s slots) join(wake context.CancelFunc) *waiter {
	lines.Lock()
	defer lines.Unlock()
	l := lines.open[s]
	if l == nil {
		ctx, cancel := context.WithCancel(context.Background())
		l = &line{close: cancel}
		lines.open[s] = l
		for slot := 1; slot < s.limit; slot++ {
			go s.supply(ctx, l, slotkey.Of(s.key, slot))
		}
	}
	w := &waiter{line: l, wake: wake}
	w.entry = l.waiters.PushBack(w)
	return w
}

// supply queues for one slot again and again, until the line is empty.
func (s slots) supply(ctx context.Context, l *line, slot string) {
	for ctx.Err() == nil {
		lease, err := s.acquireSlot(ctx, slot, queue)
		lines.Lock()
		s.pass(l, holder.Acquired{Lease: lease, Err: err})
		lines.Unlock()
	}
}

// pass gives a result to the oldest waiter, or else releases its lease. It is called with the mutex held.
func (s slots) pass(l *line, result holder.Acquired) {
	switch oldest := l.waiters.Front(); {
	case oldest != nil:
		w := oldest.Value.(*waiter)
		w.served = &result
		s.leave(w)
		w.wake()
	case result.Lease != nil:
		go release(result.Lease)
	}
}

// leave is called with the mutex held. An empty line is never used again.
func (s slots) leave(w *waiter) {
	w.line.waiters.Remove(w.entry)
	if w.line.waiters.Len() == 0 {
		w.line.close()
		delete(lines.open, s)
	}
}
