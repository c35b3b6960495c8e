package httpproxy

import (
	"context"
	"net/http"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/link"
)

// A forward reads the request's body on another goroutine, and so does a wait without Fleet.Listener. If
// middleware has wrapped the body, such a read runs that middleware's code, which may change the response's
// header, or use a reader that returns to a pool after Handle. This file keeps those reads apart from the
// handler and from the header, and ends them with the request.

// guard makes the functions of this file cover a replay that reads through middleware.
func (x *Exchange) guard(b *replay) {
	b.valve = x.valve()
	x.guarded = slices.Insert(x.guarded, 0, b) // A forward's replay may read from a wait's, so it must pause first.
}

// valve returns the valve below all middleware, or nil. Fleet.Listener provides it for HTTP/1, and Fleet.Wrap
// for HTTP/2.
func (x *Exchange) valve() *link.Valve {
	if conn := x.clientConn(); conn != nil {
		return conn.Valve()
	}
	if hidden, ok := x.arrived.Context().Value(hiddenWriterKey{}).(*hiddenWriter); ok {
		return hidden.valve
	}
	return nil
}

// Ready ends the request's wait, and reports whether its handler may start. If not, the caller must leave
// the tenant and call AwaitReady.
func (x *Exchange) Ready() bool {
	x.endWatch()
	for _, b := range x.guarded {
		if b.isRunning() {
			return false
		}
	}
	return !x.Abandoned()
}

// AwaitReady waits until no read runs in middleware, at most until the deadline. A read that a valve has
// stopped continues when the handler needs its bytes.
func (x *Exchange) AwaitReady(ctx context.Context, deadline time.Time) error {
	if x.Abandoned() {
		return x.abandonedError()
	}
	ctx, cancel := context.WithTimeout(ctx, max(time.Until(deadline), moment))
	defer cancel()
	for _, b := range x.guarded {
		if !x.pause(ctx, b) {
			return &tenure.UnavailableError{Key: x.Tenant, Reason: "a read of the request's body through middleware has not returned", Err: ctx.Err()}
		}
	}
	return nil
}

// pauseUpload lets a forward use the response's header until resumeUpload. Without a valve it does nothing,
// because a full-duplex client may send no more bytes until it has the header.
func (x *Exchange) pauseUpload() {
	for _, b := range x.guarded {
		if b.valve != nil {
			x.pause(context.Background(), b)
		}
	}
}

func (x *Exchange) pause(ctx context.Context, b *replay) bool {
	if !b.pause(ctx) {
		return false
	}
	if b.result() == nil {
		// A stopped read holds the lock of the server's body. The server would need that lock to send a header,
		// if middleware removed Connection: close.
		_ = http.NewResponseController(x.w).EnableFullDuplex()
	}
	return true
}

func (x *Exchange) resumeUpload() {
	for _, b := range x.guarded {
		b.resume()
	}
}

// endUpload returns once no read is inside middleware, and allows no further one. If a read cannot be
// interrupted, it ends with the client's next bytes.
func (x *Exchange) endUpload() {
	x.endWatch()
	for _, b := range x.guarded {
		b.stop()
	}
	x.resumeUpload()
	for _, b := range x.guarded {
		if b.isRunning() && !x.awaitLastRead(b) {
			x.interrupted = true
			x.timeouts().read.interrupt()
			b.awaitRead(context.Background())
		}
	}
}

// awaitLastRead reports whether a read has returned without an interruption. That is preferable over HTTP/1,
// where the server cancels the request's context after any failed read of the connection.
func (x *Exchange) awaitLastRead(b *replay) bool {
	if x.arrived.ProtoMajor != 1 {
		return false
	}
	ctx := x.arrived.Context()
	if _, limited := ctx.Deadline(); limited && serverWriter(x.w) == nil {
		return b.awaitRead(ctx) // After a cancellation, an http.TimeoutHandler would replace the response.
	}
	ctx, cancel := context.WithTimeout(ctx, moment)
	defer cancel()
	return b.awaitRead(ctx)
}
