package httpproxy

import (
	"context"
	"go/version"
	"io"
	"net/http"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/link"
)

// A forward reads the request's body on another goroutine, and so does a wait without Fleet.Listener. If
// middleware has wrapped the body, such a read runs that middleware's code, which may change the response's
// header, or use a reader that returns to a pool after Handle. This file keeps those reads apart from the
// handler and from the header, and ends them with the request. It also covers reads without middleware that
// keep the server from sending the header.

// headerWait limits the total time for which a forwarded response waits for reads that the valve cannot stop.
const headerWait = time.Second

// headerLocksBody is true if an HTTP/1 server needs the lock of a body with Expect: 100-continue to send the
// response's header, even in full-duplex mode. A read holds that lock while it waits for the client.
var headerLocksBody = isAtLeast(runtime.Version(), "go1.26.11")

// isAtLeast compares a result of runtime.Version with a release. A development build counts as new.
func isAtLeast(built, release string) bool {
	built, _, _ = strings.Cut(built, " ") // The names of experiments may follow.
	return !version.IsValid(built) || version.Compare(built, release) >= 0
}

// guard makes the functions of this file cover a replay of source, if its reads can disturb the response.
func (x *Exchange) guard(b *replay, source io.Reader) {
	kind := reflect.TypeOf(source)
	b.wrapped = !fromServer(kind)
	b.expects = kind.String() == expectReader || b.wrapped && x.arrived.ProtoMajor == 1 && first(x.arrived.Header, "Expect") != ""
	if b.wrapped || b.expects { // For the latter, see attempt.pauseForHint.
		b.valve = x.valve()
	}
	if b.wrapped || b.blocksHeader() {
		x.guarded = slices.Insert(x.guarded, 0, b) // A forward's replay may read from a wait's, so it must pause first.
	}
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
		if b.wrapped && b.isRunning() {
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
		if b.wrapped && !x.pause(ctx, b) {
			return &tenure.UnavailableError{Key: x.Tenant, Reason: "a read of the request's body through middleware has not returned", Err: ctx.Err()}
		}
	}
	return nil
}

// pauseUpload lets a forward use the response's header until resumeUpload. A full-duplex client may send no
// more bytes until it has the header, so the wait for a read that the valve cannot stop is short, and without
// a valve there is none. Only a read that blocks the header has to return first.
func (a *attempt) pauseUpload() {
	for _, b := range a.guarded {
		if b.valve != nil && !b.blocksHeader() {
			a.pauseBriefly(context.Background(), b)
		}
		if !b.blocksHeader() { // pauseBriefly may have changed this.
			continue
		}
		paused := a.pause(a.ctx, b)
		if !paused {
			a.endUpload() // The attempt is cancelled, and must not wait for the client inside the server.
		}
	}
}

// pauseBriefly is like pause, but all its calls together wait for at most headerWait. Short waits do not count,
// because a stream that cannot be flushed pauses for each of its writes, even behind an ordinary wrapper.
func (a *attempt) pauseBriefly(ctx context.Context, b *replay) bool {
	ctx, cancel := context.WithTimeout(ctx, headerWait-a.waited)
	defer cancel()
	began := time.Now()
	paused := a.pause(ctx, b)
	if waited := time.Since(began); waited > moment || !paused {
		a.waited += waited
	}
	return paused
}

func (x *Exchange) pause(ctx context.Context, b *replay) bool {
	paused := b.pause(ctx)
	if b.result() == nil {
		x.enableFullDuplex()
	}
	return paused
}

// enableFullDuplex lets the server send a header while a pending read holds the lock of its body. The server
// would otherwise need that lock if middleware removed Connection: close.
func (x *Exchange) enableFullDuplex() {
	err := http.NewResponseController(x.w).EnableFullDuplex()
	if err != nil {
		x.bypassMiddleware(func(w http.ResponseWriter) { _ = http.NewResponseController(w).EnableFullDuplex() })
	}
}

// awaitUnwrappedRead precedes the header of a handler's stream. Ready has ignored a read without middleware,
// and the server's own wait for that read could not be cancelled.
func (x *Exchange) awaitUnwrappedRead(ctx context.Context) {
	for _, b := range x.guarded {
		if !b.wrapped && !b.awaitRead(ctx) {
			x.endUpload()
		}
	}
}

// awaitContinue precedes a handler's 1xx response. The first read of a wait sends status 100, and an HTTP/1 server
// does not synchronize the two. If that read does not return in time, the result is false, and the response must
// be dropped.
func (x *Exchange) awaitContinue(ctx context.Context) bool {
	b := x.ahead
	if b == nil || b.wrapped || !b.expects || b.arrived() > 0 {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, headerWait)
	defer cancel()
	return b.awaitRead(ctx)
}

func (x *Exchange) resumeUpload() {
	for _, b := range x.guarded {
		b.resume()
	}
}

// endUpload returns once no guarded read is running, and allows no further one. If a read cannot be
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
