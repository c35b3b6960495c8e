package httpproxy

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// A Gate reports whether a lease is still held.
type Gate interface{ AssertHeld() error }

// NewResponse returns a response to r that reaches w only while the lease is held.
// A stream stays writable for lastWords after the handler's context is cancelled.
func NewResponse(w http.ResponseWriter, r *http.Request, lease Gate, lastWords time.Duration) *Response {
	return &Response{inner: w, before: w.Header().Clone(), lease: lease, lastWords: lastWords, closes: r.ProtoMajor == 1}
}

// Serve calls serve with a copy of r that is bound to ctx.
func (a *Response) Serve(ctx context.Context, r *http.Request, serve func(*http.Request) error) error {
	a.ctx = ctx
	defer a.leaveConn()
	served := r.WithContext(ctx)
	if a.reads = r.Body != nil && r.Body != http.NoBody; a.reads {
		served.Body = &boundBody{ReadCloser: r.Body, answer: a}
	}
	defer func() {
		if form := served.MultipartForm; form != nil && form != r.MultipartForm {
			_ = form.RemoveAll() // the server does it only for the request that it has made
		}
	}()
	return serve(served)
}

// Commit sends what is buffered. The caller must have checked the lease after Serve.
func (a *Response) Commit() {
	a.closeIfSpoiled()
	a.release()
}

// Discard drops what the handler wrote, so that the caller can send an error. If a
// part has been sent already, it aborts the response by panicking.
func (a *Response) Discard() {
	if a.streams {
		panic(http.ErrAbortHandler)
	}
	clear(a.Header())
	maps.Copy(a.Header(), a.before)
	a.closeIfSpoiled()
}

func (a *Response) closeIfSpoiled() {
	if a.spoiled && !a.streams {
		a.Header().Set("Connection", "close")
	}
}

// A boundBody is a request's body that can be read until the request's context ends.
type boundBody struct {
	io.ReadCloser
	answer *Response
}

// Read reads what the client sends.
func (b *boundBody) Read(data []byte) (n int, err error) {
	if b.answer.read.Load() {
		return b.ReadCloser.Read(data) // which says whether that was the end, or it was closed before
	}
	err = b.inTime(func() error {
		n, err = b.ReadCloser.Read(data)
		return err
	})
	b.answer.read.Store(err == io.EOF)
	return n, err
}

// Close reads the rest, as the server does it.
func (b *boundBody) Close() error {
	if b.answer.read.Load() {
		return b.ReadCloser.Close()
	}
	return b.inTime(b.ReadCloser.Close)
}

func (b *boundBody) inTime(read func() error) error {
	if b.answer.isOver() {
		return context.Cause(b.answer.ctx)
	}
	defer b.answer.endInTime(func() { _ = b.answer.SetReadDeadline(time.Now()) })()
	err := read()
	if ctx := b.answer.ctx; errors.Is(err, os.ErrDeadlineExceeded) && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return err
}

// A Response is a response that waits for the second look at the lease.
type Response struct {
	inner     http.ResponseWriter
	before    http.Header // as middleware had set it
	lease     Gate
	status    int
	kept      bytes.Buffer
	streams   bool            // a part of it has left
	ctx       context.Context // the request's
	lastWords time.Duration   // for how long a stream can be written to after that has ended
	end       time.Time       // when that is over; zero if it has not begun
	read      atomic.Bool     // the request's body, to its end: a deadline would end the next request on the connection
	closes    bool            // the connection is this request's, and can end with it
	reads     bool            // the request came with a body

	mu      sync.Mutex
	spoiled bool // isSpoiled, as the handler returned
	left    bool // the handler has returned: the connection is the server's again, or the next request's
}

// endInTime has a wait for the client end soon after the request's context, by a deadline of the connection
// that expire sets: a client that stalls would hold the tenant up. The wait is over when done is called, or
// when the handler returns: who sends the body on, as http's transport does, may still read it then.
func (a *Response) endInTime(expire func()) (done func() bool) {
	return context.AfterFunc(a.ctx, func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		if !a.left {
			expire()
		}
	})
}

// isOver reports whether the request's context has ended before its handler.
func (a *Response) isOver() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return !a.left && a.ctx.Err() != nil
}

// isSpoiled reports whether no other request may come over the connection: where a deadline may have cut
// the body off, the server could take the rest of it for one, or end the context of the next one.
func (a *Response) isSpoiled() bool { return a.closes && a.reads && a.ctx.Err() != nil }

func (a *Response) leaveConn() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.left = true
	a.spoiled = a.isSpoiled() // soon, the context ends in any case
}

// Header returns the response's header.
func (a *Response) Header() http.Header { return a.inner.Header() }

// WriteHeader keeps the status.
func (a *Response) WriteHeader(status int) {
	switch {
	case status < 200: // informational
		a.inner.WriteHeader(status)
	case a.status == 0:
		a.status = status
	}
}

// Write keeps the data, as long as there is room.
func (a *Response) Write(data []byte) (n int, err error) {
	if !a.streams && a.kept.Len()+len(data) <= mostKept {
		return a.kept.Write(data)
	}
	err = a.send(func() (err error) {
		n, err = a.inner.Write(data)
		return err
	})
	return n, err
}

// send lets what was kept go, and then what comes next, if the lease is held.
func (a *Response) send(next func() error) error {
	if err := a.lease.AssertHeld(); err != nil {
		return err
	}
	if !a.streams && (a.closes && a.reads && !a.read.Load() || a.isSpoiled()) {
		a.inner.Header().Set("Connection", "close") // else the server first waits for the rest of the body
	}
	defer a.endInTime(func() {
		if a.end.IsZero() {
			a.end = time.Now().Add(a.lastWords)
		}
		_ = a.SetWriteDeadline(a.end)
	})()
	a.release()
	return next()
}

func (a *Response) release() {
	if !a.streams && a.status != 0 {
		a.inner.WriteHeader(a.status)
	}
	a.streams = true
	if a.kept.Len() > 0 {
		_, _ = a.kept.WriteTo(a.inner) // a client that has gone needs no answer
	}
}

// FlushError sends what there is.
func (a *Response) FlushError() error { return a.send(http.NewResponseController(a.inner).Flush) }

// Flush is FlushError for who doesn't look at errors.
func (a *Response) Flush() { _ = a.FlushError() }

// Hijack hands the connection over: from then on the request's context alone
// says that the lease has ended.
func (a *Response) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	if err := a.lease.AssertHeld(); err != nil {
		return nil, nil, err
	}
	conn, data, err := http.NewResponseController(a.inner).Hijack()
	a.streams = a.streams || err == nil
	return conn, data, err
}

// SetReadDeadline is that of http.ResponseController.
func (a *Response) SetReadDeadline(t time.Time) error {
	return http.NewResponseController(a.inner).SetReadDeadline(t)
}

// SetWriteDeadline is that of http.ResponseController.
func (a *Response) SetWriteDeadline(t time.Time) error {
	return http.NewResponseController(a.inner).SetWriteDeadline(t)
}

// EnableFullDuplex is that of http.ResponseController.
func (a *Response) EnableFullDuplex() error {
	return http.NewResponseController(a.inner).EnableFullDuplex()
}
