package durable

import "context"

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
}

type fetched struct {
	object  object
	payload []byte
	err     error
}

// fetchSegments starts to read the head's segments from start up to but not including end.
func (k keyStore) fetchSegments(ctx context.Context, h head, start, end uint64) *fetcher {
	return k.fetch(ctx, h.segment, start, end, firstWindow)
}

func (k keyStore) fetch(ctx context.Context, object func(uint64) object, start, end uint64, window int) *fetcher {
	f := &fetcher{store: k, object: object, unread: start, end: end}
	f.ctx, f.cancel = context.WithCancel(ctx)
	f.fill(window)
	return f
}

func (f *fetcher) fill(window int) {
	for ; f.unread < f.end && len(f.window) < window; f.unread++ {
		o, result := f.object(f.unread), make(chan fetched, 1)
		f.window = append(f.window, result)
		go func() {
			payload, err := f.store.get(f.ctx, o)
			result <- fetched{o, payload, err}
		}()
	}
}

func (f *fetcher) more() bool { return len(f.window) > 0 }

// next waits for the next object. It requires more.
func (f *fetcher) next() fetched {
	r := <-f.window[0]
	f.window = f.window[1:]
	if r.err == nil {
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
	for _, result := range f.window {
		<-result
	}
}
