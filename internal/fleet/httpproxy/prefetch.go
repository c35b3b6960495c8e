package httpproxy

import (
	"bytes"
	"io"
	"reflect"
)

// maxPrefetch limits the memory of a request that waits in a queue.
const maxPrefetch = 16 << 10

// Park prepares a request for a long wait, which must not use up the server's timeouts. It returns
// the memory that the request's header and body can occupy meanwhile, here or on its sender.
func (x *Exchange) Park() int {
	x.Prefetch()
	x.suspendTimeouts()
	if x.mayHaveReadBody() {
		x.deadlines.read.update(func() { x.deadlines.read.done = true })
	}
	size := max(int(min(x.r.ContentLength, mostKept)), len(x.recorder.kept))
	if x.body != nil {
		size = max(size, x.body.size())
	}
	for name, values := range x.r.Header {
		for _, value := range values {
			size += len(name) + len(value)
		}
	}
	return size + len(x.r.RequestURI)
}

// mayHaveReadBody reports whether the server's body may have been read to its end before the handler.
func (x *Exchange) mayHaveReadBody() bool {
	r := x.r
	return !hasBody(r) || !fromServer(reflect.TypeOf(r.Body)) || len(x.recorder.kept) > 0 || len(r.PostForm) > 0 || r.MultipartForm != nil
}

// Prefetch reads a small body ahead for a request that is about to wait. An HTTP/1 server
// notices that a client has disconnected only once the body has been read to its end.
func (x *Exchange) Prefetch() {
	r, rec := x.r, &x.recorder
	touched := x.body != nil || len(rec.kept) > 0 || rec.replaced || rec.overflow
	small := hasBody(r) && r.ContentLength > 0 && r.ContentLength <= maxPrefetch
	if touched || !small || x.arrived.ProtoMajor != 1 || x.arrived.Header["Expect"] != nil {
		return
	}
	body := &prefetched{ReadCloser: r.Body}
	rec.kept, body.err = io.ReadAll(io.LimitReader(r.Body, maxPrefetch+1)) // middleware may inflate it
	body.head.Reset(rec.kept)
	if body.err != nil && rec.ReadCloser != nil { // a forward must not take the part for the whole
		rec.ReadCloser = &prefetched{ReadCloser: rec.ReadCloser, err: body.err}
	}
	x.r = r.WithContext(r.Context())
	x.r.Body = body
}

// A prefetched body returns what was read ahead, and then that read's error or the rest.
type prefetched struct {
	io.ReadCloser
	head bytes.Reader
	err  error
}

func (b *prefetched) Read(p []byte) (int, error) {
	switch {
	case b.head.Len() > 0:
		return b.head.Read(p)
	case b.err != nil:
		return 0, b.err
	}
	return b.ReadCloser.Read(p)
}
