package httpproxy

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"time"

	"example.com/tenure/internal/fleet/link"
)

// This file decides what becomes of a request that the fleet has cancelled. Most handlers take
// a cancellation for a client that has gone, and return as if they had finished.

// mostRepeats limits how often a replica routes one request again. A rollout moves a tenant
// about twice.
const mostRepeats = 10

// undoneRepeat is the value of headerUndone for a read that the owner has cancelled.
const undoneRepeat = "repeat"

// ErrRepeat ends a run of a request that must be routed again, after [Exchange.Repeat].
var ErrRepeat = errors.New("the tenant has left its replica during a read")

// isRead reports whether the request has no side effects, and no body that a run would consume.
func (x *Exchange) isRead() bool {
	return (x.r.Method == http.MethodGet || x.r.Method == http.MethodHead) && x.r.ContentLength == 0
}

// Repeatable reports whether the request may run again without its client noticing.
func (x *Exchange) Repeatable() bool {
	unsent := !x.response.streams && !x.response.switched && !isWritten(x.w)
	return x.isRead() && unsent && x.repeats < mostRepeats && x.r.Context().Err() == nil
}

// Repeat drops the response of the last run, and gives the next one the server's WriteTimeout.
func (x *Exchange) Repeat() {
	x.Discard()
	x.response = new(Response) // callbacks of the last run may still use the old one
	x.repeats++
	write, until := &newDeadlines(x.w, x.r).write, time.Time{}
	if write.timeout > 0 {
		until = time.Now().Add(write.timeout)
	}
	_ = write.set(until) // the handler may have set its own
}

// Repeated reports whether the request has run before.
func (x *Exchange) Repeated() bool { return x.repeats > 0 }

// Bypassed reports whether a handler has responded through the writer of a router around
// Handle, and so without the second check of the lease.
func (x *Exchange) Bypassed() bool {
	a := x.response
	return a.inner != nil && a.frozen == nil && !a.streams && isWritten(x.w) && x.r.Context().Err() == nil
}

// isWritten reports whether a writer says that it has responded, as that of gin does.
func isWritten(w http.ResponseWriter) bool {
	reporter, ok := w.(interface{ Written() bool })
	return ok && reporter.Written()
}

// emptyGzip is the end of a gzip stream without content: its checksum and its size.
var emptyGzip = make([]byte, 8)

// isDefault reports whether a buffered response is that of a handler which has written nothing.
// Routers such as gin write status 200 for it, and compression adds an empty stream.
func (a *Response) isDefault() bool {
	empty := a.written == 0 || first(a.frozen, "Content-Encoding") == "gzip" && bytes.HasSuffix(a.kept.Bytes(), emptyGzip)
	return empty && cmp.Or(a.status, http.StatusOK) == http.StatusOK
}

// isComplete reports whether the response of a cancelled request may end normally.
func (a *Response) isComplete() bool {
	method, h := a.exchange.r.Method, a.inner.Header()
	switch {
	case a.socket != nil, a.status == http.StatusNoContent, a.status == http.StatusNotModified:
		return true
	case !a.streams:
		return !a.isDefault() && method != http.MethodGet && method != http.MethodHead
	case method == http.MethodHead:
		return true
	case grpcStatus(h) != "":
		return grpcStatus(h) != "0" || !a.lateStatus // a handler that just returns gets status OK
	}
	events := strings.HasPrefix(strings.ToLower(first(h, "Content-Type")), "text/event-stream")
	reconnects := events && method == http.MethodGet // as an EventSource does
	return reconnects || first(h, "Content-Length") == strconv.FormatInt(a.written, 10)
}

func grpcStatus(h http.Header) string {
	return cmp.Or(first(h, "Grpc-Status"), first(h, http.TrailerPrefix+"Grpc-Status"))
}

type lastCallKey struct{}

// WithLastCall returns a base context for a server that closes its connections soon after
// lastCall is cancelled. A drained replica then redirects the reads that it still forwards.
func WithLastCall(base, lastCall context.Context) context.Context {
	return context.WithValue(base, lastCallKey{}, lastCall.Done())
}

// lastCall returns the channel of WithLastCall for a read, or nil.
func (x *Exchange) lastCall() <-chan struct{} {
	if !x.isRead() {
		return nil
	}
	lastCall, _ := x.r.Context().Value(lastCallKey{}).(<-chan struct{})
	return lastCall
}

// redirect asks the client to send a read again, on a connection that its load balancer gives to
// another replica. The location has no path, because a proxy may have rewritten it.
func (a *attempt) redirect() (link.Outcome, error) {
	a.w.Header().Set("Location", "?"+a.target.RawQuery)
	a.w.Header().Set("Connection", "close")
	a.w.WriteHeader(http.StatusTemporaryRedirect)
	return link.Done, nil
}
