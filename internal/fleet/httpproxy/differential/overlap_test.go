package differential_test

import (
	"context"
	"io"
	"net/http"
	"sync"
	"time"
)

// readTime is how long a read spends in middleware, before and after it waits for the client.
const readTime = 10 * time.Microsecond

// A monitor stands between the outer middleware and Handle in every request whose body that middleware has
// wrapped. It notes each read that runs in parallel with the handler or with a use of the response's header,
// or that outlasts Handle.
//
// A read that waits for the client runs no code of middleware. To see that such a read also stays there, the
// monitor makes the client send another byte.
type monitor struct {
	world *world

	mu           sync.Mutex
	pending      int  // This many reads have begun and not returned.
	handling     bool // The handler is running.
	handlerReads int  // The handler is waiting for this many reads of its own.
	headerUses   int
	written      bool // The response has a body.
	returned     bool // Handle has returned.
}

type (
	serverBodyKey struct{}
	monitorKey    struct{}
)

// beforeMiddleware remembers the body that no middleware has wrapped yet.
func beforeMiddleware(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), serverBodyKey{}, r.Body)))
	})
}

func (w *world) aroundHandle(handle http.Handler) http.Handler {
	return http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if r.Context().Value(serverBodyKey{}) == r.Body {
			handle.ServeHTTP(rw, r)
			return
		}
		m := &monitor{world: w}
		r = r.WithContext(context.WithValue(r.Context(), monitorKey{}, m))
		r.Body = m.wrap(r.Body)
		defer m.update(func() {
			m.returned = true
			m.report(m.pending > 0, "a read outlasts Handle")
		})
		handle.ServeHTTP(monitoredWriter{rw, m}, r)
	})
}

func insideHandle(handler http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		m, ok := r.Context().Value(monitorKey{}).(*monitor)
		if !ok {
			handler.ServeHTTP(w, r)
			return
		}
		m.update(func() { m.handling = true })
		defer m.update(func() { m.handling = false })
		m.provoke()
		r = r.WithContext(r.Context())
		r.Body = handlerBody{r.Body, m}
		handler.ServeHTTP(w, r)
	})
}

// A handlerBody tells the monitor when the handler itself uses the body.
type handlerBody struct {
	io.ReadCloser
	monitor *monitor
}

func (b handlerBody) use() (done func()) {
	m := b.monitor
	m.update(func() { m.handlerReads++ })
	return func() { m.update(func() { m.handlerReads-- }) }
}

func (b handlerBody) Read(p []byte) (int, error) {
	defer b.use()()
	return b.ReadCloser.Read(p)
}

func (b handlerBody) Close() error {
	defer b.use()()
	return b.ReadCloser.Close()
}

func (m *monitor) update(change func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change()
}

// report ignores a read for which the handler is waiting. Behind an http.TimeoutHandler, that can outlast Handle.
func (m *monitor) report(overlaps bool, what string) {
	if overlaps && m.handlerReads == 0 {
		m.world.noteOnce("overlap", what)
	}
}

// A multistreamer has the method by which the fleet recognizes a gzip reader.
type multistreamer interface{ Multistream(bool) }

func (m *monitor) wrap(source io.ReadCloser) io.ReadCloser {
	body := wrappedBody{Closer: source, reader: func(p []byte) (int, error) {
		m.update(func() { m.pending++ })
		defer m.update(func() { m.pending-- })
		m.work()
		defer m.work()
		return source.Read(p)
	}}
	if z, ok := source.(multistreamer); ok {
		return struct {
			wrappedBody
			multistreamer
		}{body, z}
	}
	if _, ok := source.(io.WriterTo); ok { // The fleet recognizes a buffered body by this method.
		return bufferedBody{body}
	}
	return body
}

type bufferedBody struct{ wrappedBody }

func (b bufferedBody) WriteTo(w io.Writer) (int64, error) { return io.Copy(w, b.reader) }

// work imitates the code that middleware runs in a read.
func (m *monitor) work() {
	check := func() {
		m.report(m.returned, "a read outlasts Handle")
		m.report(m.handling, "a read runs with the handler")
		m.report(m.headerUses > 0, "a read runs with a use of the header")
	}
	m.update(check)
	time.Sleep(readTime)
	m.update(check)
}

// provoke gives a pending read a reason and the time to continue.
func (m *monitor) provoke() {
	var pending bool
	m.update(func() { pending = m.pending > 0 })
	if !pending {
		return
	}
	select {
	case m.world.nextByte <- struct{}{}:
	default: // The client is not pausing.
	}
	time.Sleep(5 * readTime)
}

func (m *monitor) useHeader() {
	var handling bool
	m.update(func() { handling = m.handling })
	if handling { // No read of the fleet's may run at all, and the handler's own reads are its business.
		return
	}
	m.update(func() { m.headerUses++ })
	defer m.update(func() { m.headerUses-- })
	m.provoke()
}

type monitoredWriter struct {
	http.ResponseWriter
	monitor *monitor
}

func (w monitoredWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w monitoredWriter) Header() http.Header {
	w.monitor.useHeader()
	return w.ResponseWriter.Header()
}

func (w monitoredWriter) WriteHeader(status int) {
	w.monitor.useHeader()
	w.ResponseWriter.WriteHeader(status)
}

// Write uses the header once, as a compressor does that keeps the header back until it has bytes, even in Flush.
func (w monitoredWriter) Write(p []byte) (int, error) {
	var first bool
	w.monitor.update(func() {
		first = !w.monitor.written
		w.monitor.written = true
	})
	if first {
		w.monitor.useHeader()
	}
	return w.ResponseWriter.Write(p)
}
