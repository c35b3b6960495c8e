package durable

import (
	"cmp"
	"context"

	"example.com/tenure/durable/internal/inflight"
)

// A fetcher's window starts at firstWindow objects, and then holds about windowBytes.
const (
	firstWindow = 8
	maxWindow   = 32
	windowBytes = 8 << 20
)

// A fetcher reads consecutive objects through a sliding window, so that one slow read
// does not hold up the start of the others.
type fetcher struct {
	ctx    context.Context
	cancel context.CancelFunc
	store  keyStore
	object func(n uint64) object

	unread, end uint64 // the objects that have not been requested
	window      []chan fetched
	largest     int
	snapshot    snapshot        // that the objects are parts of, if any
	current     *inflight.Share // of the object that next returned last
}

type fetched struct {
	object  object
	payload []byte
	share   *inflight.Share
	err     error
}

// fetchSegments starts to read the head's segments from start up to but not including end.
func (k keyStore) fetchSegments(ctx context.Context, h head, start, end uint64) *fetcher {
	f := &fetcher{store: k, object: h.segment, unread: start, end: end}
	return f.begin(ctx, firstWindow)
}

// fetchParts starts to read the snapshot's parts from start on.
func (k keyStore) fetchParts(ctx context.Context, s snapshot, start uint64) *fetcher {
	f := &fetcher{store: k, object: s.part, unread: start, end: s.parts, snapshot: s}
	if s.isFull(start) {
		f.largest = partBytes
	}
	return f.begin(ctx, windowBytes/partBytes)
}

func (f *fetcher) begin(ctx context.Context, window int) *fetcher {
	f.ctx, f.cancel = context.WithCancel(ctx)
	f.fill(window)
	return f
}

// fill reads ahead as far as the Store has memory for it.
func (f *fetcher) fill(window int) {
	for f.unread < f.end && len(f.window) < window {
		share, ok := f.store.buffers.readAhead.Try(f.expectedBytes())
		if !ok {
			return
		}
		f.request(share)
	}
}

func (f *fetcher) expectedBytes() int {
	if f.snapshot.isFull(f.unread) {
		return partBytes
	}
	return cmp.Or(f.largest, f.store.buffers.guess(f.object(f.unread)).bytes())
}

func (f *fetcher) request(share *inflight.Share) {
	o, result := f.object(f.unread), make(chan fetched, 1)
	f.window, f.unread = append(f.window, result), f.unread+1
	go func() {
		payload, err := f.store.get(f.ctx, o)
		share.Resize(len(payload))
		if err == nil {
			f.store.buffers.guess(o).observe(len(payload))
		}
		result <- fetched{o, payload, share, err}
	}()
}

func (f *fetcher) more() bool { return len(f.window) > 0 || f.unread < f.end }

// next waits for the next object. It requires more.
func (f *fetcher) next() fetched {
	f.current.Release()
	if len(f.window) == 0 {
		share, err := f.store.buffers.reads.Acquire(f.ctx, f.expectedBytes())
		if err != nil {
			return fetched{err: err}
		}
		f.request(share)
	}
	r := <-f.window[0]
	f.window, f.current = f.window[1:], r.share
	f.current.Lend()
	if r.err == nil {
		if o := r.object; o.snapshot && o.part > 0 && !f.snapshot.isFull(o.part-1) {
			f.largest = 0 // a layer is usually much smaller than its base
		}
		f.largest = max(f.largest, len(r.payload))
		f.fill(min(windowBytes/(f.largest+1)+1, maxWindow))
	}
	return r
}

func (f *fetcher) nextSegment() (segment, error) {
	r := f.next()
	if r.err != nil {
		return segment{}, r.err
	}
	return decodeSegment(f.store.path(r.object), r.payload)
}

// stop cancels the outstanding reads and waits for them.
func (f *fetcher) stop() {
	f.cancel()
	f.current.Release()
	for _, result := range f.window {
		(<-result).share.Release()
	}
}
