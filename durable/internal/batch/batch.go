// Package batch merges concurrent calls into batches.
package batch

import (
	"context"
	"runtime"
	"slices"
	"sync"

	"example.com/tenure/internal/ctxwait"
	"example.com/tenure/internal/stack"
)

// A Batcher merges concurrent calls. A call joins only a batch that has not begun, so
// the batch sees everything that completed before the call. An idle Batcher adds no delay
// and has no goroutine.
type Batcher[T any] struct {
	Run     func(context.Context, []T) error
	Lanes   int // how many batches with waiters can run concurrently
	MaxSize int // of the calls in one batch
	// Gather makes a batch wait for the goroutines that are ready to run. Otherwise the
	// first of many callers that wake together would get a batch of its own.
	Gather bool

	mu      sync.Mutex
	queue   []*batch[T]
	running int
}

type batch[T any] struct {
	ctx     context.Context // cancelled when the last waiter leaves
	cancel  context.CancelFunc
	calls   []T
	size    int
	waiters int
	done    chan struct{} // closed once err is set
	err     error
}

// Do returns the error of the call's batch. If ctx is cancelled, the call may still run.
func (b *Batcher[T]) Do(ctx context.Context, call T, size int) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	joined := b.join(call, size)
	if err := ctxwait.Receive(ctx, joined.done); err != nil {
		b.leave(joined)
		return err
	}
	return joined.err
}

func (b *Batcher[T]) join(call T, size int) *batch[T] {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.queue) == 0 || b.queue[len(b.queue)-1].size+size > b.MaxSize {
		ctx, cancel := context.WithCancel(context.Background())
		b.queue = append(b.queue, &batch[T]{ctx: ctx, cancel: cancel, done: make(chan struct{})})
		if b.running < b.Lanes {
			b.running++
			go b.runLane()
		}
	}
	last := b.queue[len(b.queue)-1]
	last.calls, last.size = append(last.calls, call), last.size+size
	last.waiters++
	return last
}

func (b *Batcher[T]) leave(left *batch[T]) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if left.waiters--; left.waiters == 0 {
		left.cancel()
		b.queue = slices.DeleteFunc(b.queue, func(queued *batch[T]) bool { return queued == left })
	}
}

// runLane passes its lane to another goroutine if a batch's last waiter leaves. A driver
// that ignores the cancellation on a dead connection thus blocks no later call.
func (b *Batcher[T]) runLane() {
	stack.Grow()
	for next := b.pop(); next != nil; next = b.pop() {
		stop := context.AfterFunc(next.ctx, b.runLane)
		next.err = b.Run(next.ctx, next.calls)
		passedOn := !stop()
		next.cancel()
		close(next.done)
		if passedOn {
			return
		}
	}
}

func (b *Batcher[T]) pop() *batch[T] {
	if b.Gather {
		runtime.Gosched()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.queue) == 0 {
		b.running--
		return nil
	}
	first := b.queue[0]
	b.queue = slices.Delete(b.queue, 0, 1)
	return first
}
