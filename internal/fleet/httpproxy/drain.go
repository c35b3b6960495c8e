package httpproxy

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
)

// This file ends the requests that a drained replica still forwards, and that would block its
// server's Shutdown.

// Streams says how a drain ends the streams that this replica forwards.
type Streams struct {
	// Emptied is cancelled when the replica has handed its tenants over. From then on, a
	// tunnel ends once it has been silent for SocketIdle, unless that is 0.
	Emptied    context.Context
	SocketIdle time.Duration
	// Overdue is cancelled after Proxy.Drained, when the drain has no time left. A stream that is no
	// subscription lasts until then, and at least until its age is FinishTime.
	Overdue    context.Context
	FinishTime time.Duration
	// Cut is called for each stream that the drain ends.
	Cut func(route string)
}

// LastCallTime is reserved before a drain's deadline for closing forwarded long polls and streams.
const LastCallTime = 2 * time.Second

type lastCallKey struct{}

// WithLastCall returns a base context for a server that closes its connections soon after
// lastCall is cancelled. A drained replica then ends the reads and streams that it still forwards.
func WithLastCall(base, lastCall context.Context) context.Context {
	return context.WithValue(base, lastCallKey{}, lastCall.Done())
}

// lastCall returns the channel of WithLastCall, or nil.
func (x *Exchange) lastCall() <-chan struct{} {
	lastCall, _ := x.r.Context().Value(lastCallKey{}).(<-chan struct{})
	return lastCall
}

// drainedPatiences is how many times Patience a request may stay without a response
// after Proxy.Drained.
const drainedPatiences = 5

// ErrDrained is the error of a forwarded request for whose response a drained replica has stopped waiting.
var ErrDrained = errors.New("the forwarding replica is shutting down")

// outlasts waits until an event occurs or lastCall is closed. It returns false if done is closed first.
func outlasts[E struct{} | time.Time](event <-chan E, lastCall, done <-chan struct{}) bool {
	select {
	case <-done:
		return false
	case <-event:
	case <-lastCall:
	}
	return true
}

// limitAfterDrain ends the wait for the response to a long poll or an endless upload.
func (a *attempt) limitAfterDrain() (release func()) {
	responded := make(chan struct{})
	lastCall := a.lastCall()
	if !a.isRead() {
		lastCall = nil // a write cannot be repeated, so it gets all of the shutdown's time
	}
	stop := context.AfterFunc(a.proxy.Streams.Emptied, func() {
		waits := outlasts(a.proxy.Drained.Done(), lastCall, responded)
		for uploading := true; waits && uploading; { // An upload of known length is finite, so it may finish.
			uploading = a.body.stream != nil && a.arrived.ContentLength > 0 && a.body.stream.result() == nil
			waits = outlasts(time.After(drainedPatiences*a.proxy.Patience), lastCall, responded)
		}
		waits = waits && outlasts(a.proxy.Streams.Overdue.Done(), lastCall, responded)
		a.mu.Lock()
		defer a.mu.Unlock()
		if !waits || a.returned {
			return
		}
		a.cutOff = true
		a.cancel()
		if a.body.stream != nil && a.body.stream.result() == nil { // RoundTrip waits for a blocked Read
			a.deadlines.read.interrupt()
		}
	})
	return func() { stop(); close(responded) }
}

// stopAfterDrain cancels a forwarded stream and calls interrupt once the replica has drained. A finite stream
// first gets time to finish.
func (a *attempt) stopAfterDrain(finite bool, interrupt func()) (release func()) {
	drained, due := a.proxy.Drained, time.Now()
	if finite {
		drained = a.proxy.Streams.Overdue
		due = due.Add(a.proxy.Streams.FinishTime)
	}
	ended, finished := make(chan struct{}), make(chan struct{})
	stop := context.AfterFunc(a.proxy.Streams.Emptied, func() {
		defer close(finished)
		if outlasts(drained.Done(), a.lastCall(), ended) && outlasts(time.After(time.Until(due)), a.lastCall(), ended) {
			a.proxy.Streams.Cut(a.r.Pattern)
			a.cancel()
			interrupt()
		}
	})
	return func() {
		close(ended)
		if !stop() {
			<-finished
		}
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
