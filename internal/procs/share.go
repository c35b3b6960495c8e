package procs

import "sync"

// Share returns a function whose concurrent callers share one call of scan. Each caller gets the
// result of a scan that began after its call, and must not modify it.
//
// Scans of /proc get slower with each open connection. With one scan per new connection, a busy
// machine would fall ever further behind the clients that time out and reconnect.
func Share[T any](scan func() T) func() T {
	type round struct {
		done   chan struct{}
		result T
	}
	var mu sync.Mutex
	next := &round{done: make(chan struct{})}
	turn := make(chan struct{}, 1)
	return func() T {
		mu.Lock()
		r := next
		mu.Unlock()
		select {
		case <-r.done:
			return r.result
		case turn <- struct{}{}:
			defer func() { <-turn }()
		}
		if next == r { // only the holder of the turn changes it
			mu.Lock()
			next = &round{done: make(chan struct{})}
			mu.Unlock()
			r.result = scan()
			close(r.done)
		}
		return r.result
	}
}
