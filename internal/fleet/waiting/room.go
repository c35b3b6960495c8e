// Package waiting holds what the requests of one replica share while their tenants change owner:
// a limit on their memory, the pace at which they continue, and the checks that run for all of them.
package waiting

import (
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// requestCost is the memory of a waiting request without its header and body. It covers the
	// goroutines and the buffers of a connection.
	requestCost = 64 << 10
	// maxBytes limits a room however much memory the process has.
	maxBytes = 512 << 20
	// memoryShare is the divisor that gives a room's part of the process's memory.
	memoryShare = 4

	// turns is how many requests of a backlog continue concurrently, so that they reuse a few connections.
	turns = 32
	// turnTime is how long a slow request keeps its turn.
	turnTime = 200 * time.Millisecond
)

// ErrFull is the cause of a refusal by a [Room].
var ErrFull = errors.New("too many requests are waiting for the next owners of their tenants")

// A Room limits the memory of waiting requests, and paces them when they continue. It is safe
// for concurrent use.
type Room struct {
	turns chan struct{} // holds a token for each turn that is in use

	size int64 // bytes

	mu       sync.Mutex
	free     int64 // bytes
	requests int
}

// NewRoom returns a room for a process that may use the given number of bytes.
func NewRoom(processMemory int64) *Room {
	size := min(processMemory/memoryShare, maxBytes)
	return &Room{turns: make(chan struct{}, turns), size: size, free: size}
}

// Enter admits a request whose header and body have the given size, or returns [ErrFull].
// The request must call leave once. With overfill, a full room admits it too.
func (r *Room) Enter(size int, overfill bool) (leave func(), err error) {
	cost := requestCost + int64(max(size, 0))
	r.mu.Lock()
	defer r.mu.Unlock()
	if cost > r.free && !overfill {
		return nil, ErrFull
	}
	r.free -= cost
	r.requests++
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.free += cost
		r.requests--
	}, nil
}

// Take reserves memory for a body that is read during a wait, and reports whether that much was free.
func (r *Room) Take(bytes int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if bytes > r.free {
		return false
	}
	r.free -= bytes
	return true
}

// Return frees memory that Take has reserved.
func (r *Room) Return(bytes int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.free += bytes
}

// Used returns the fraction of the room that is occupied.
func (r *Room) Used() float64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return float64(r.size-r.free) / float64(max(r.size, 1))
}

// Len returns the number of requests in the room.
func (r *Room) Len() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.requests
}

// Pacing reports whether a backlog is leaving the room.
func (r *Room) Pacing() bool { return len(r.turns) > 0 }

// AwaitTurn waits until a request may continue, or until ctx is cancelled. The request calls end
// when it has finished or become a stream, or before it waits again. Further calls do nothing.
func (r *Room) AwaitTurn(ctx context.Context) (end func()) {
	select {
	case r.turns <- struct{}{}:
	case <-ctx.Done():
		return func() {}
	}
	expiry := time.AfterFunc(turnTime, func() { <-r.turns })
	return func() {
		if expiry.Stop() {
			<-r.turns
		}
	}
}
