package differential_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"io"
	"net/http"
	"slices"
	"time"
)

// A layer is one use of some middleware.
type layer struct {
	http.Handler // the next handler
	size         int
	reads        string // the draw's word of that name, for middleware around Handle
	note         func(field string, values ...any)
}

// chain applies the middleware of a key. Outer middleware reports only from the client's replica.
func (w *world) chain(key string, reports bool, h http.Handler) http.Handler {
	for _, word := range slices.Backward(w.all(key)) {
		name, size := split(word)
		next, use := h, middleware[name]
		if use == nil {
			use = middleware[name+":#"]
		}
		if use == nil {
			use = undrawn[name]
		}
		var reads string
		if key == "out" {
			reads = w.get("reads")
		}
		h = http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
			l := layer{next, size, reads, w.note}
			if !reports || r.Method == http.MethodOptions {
				l.note = func(string, ...any) {}
			}
			use(l, rw, r)
		})
	}
	return h
}

// withReadDeadline applies the word "readby". A read deadline can cancel the request's context on a plain server
// too. The word therefore has no effect if the body ends in time, or if a TimeoutHandler would react to that.
func (w *world) withReadDeadline(next http.Handler) http.Handler {
	limit, err := time.ParseDuration(w.get("readby"))
	if err != nil || !w.stalls() || w.uses("timeout") {
		return next
	}
	return http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		http.NewResponseController(rw).SetReadDeadline(time.Now().Add(limit))
		next.ServeHTTP(rw, r)
	})
}

// outerKey is the context key of the writer that the middleware "headers" has received.
type outerKey struct{}

// middleware imitates what popular libraries do to a request and its writer.
var middleware = map[string]func(layer, http.ResponseWriter, *http.Request){
	"maxbytes:#": func(l layer, w http.ResponseWriter, r *http.Request) {
		http.MaxBytesHandler(l, int64(l.size)).ServeHTTP(w, r)
	},
	"timeout": func(l layer, w http.ResponseWriter, r *http.Request) {
		http.TimeoutHandler(l, time.Minute, "timeout").ServeHTTP(w, r)
	},
	"deadline": func(l layer, w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), time.Minute)
		defer cancel()
		l.ServeHTTP(w, r.WithContext(ctx))
	},
	"strip": func(l layer, w http.ResponseWriter, r *http.Request) {
		http.StripPrefix(r.URL.Path[:1], l).ServeHTTP(w, r)
	},
	"hide": func(l layer, w http.ResponseWriter, r *http.Request) { // It has neither Unwrap nor Flush.
		l.ServeHTTP(struct{ http.ResponseWriter }{w}, r)
	},
	"log": func(l layer, w http.ResponseWriter, r *http.Request) {
		log := &logWriter{ResponseWriter: w}
		defer func() { l.note("log", log.status/500) }()
		l.ServeHTTP(log, r)
	},
	"audit": func(l layer, w http.ResponseWriter, r *http.Request) { // It needs the context after the handler.
		l.ServeHTTP(w, r)
		if r.Context().Err() != nil {
			l.note("after", "cancelled")
		}
	},
	"otel": func(l layer, w http.ResponseWriter, r *http.Request) { // Tracing wraps both directions to count bytes.
		if r.Body != http.NoBody {
			wrapped, stop := wrapBody(l.reads, w, r)
			defer stop()
			r = wrapped
		}
		l.ServeHTTP(&logWriter{ResponseWriter: w}, r)
	},
	"compress": func(l layer, w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Accept-Encoding") != "gzip" || r.Method == http.MethodHead {
			l.ServeHTTP(w, r)
			return
		}
		z := &gzipWriter{ResponseWriter: w}
		l.ServeHTTP(z, r)
		z.close()
	},
	"headers": func(l layer, w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Frame-Options", "DENY")
		w.Header().Add("Vary", "Cookie")
		l.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), outerKey{}, w)))
	},
	"recover": func(l layer, w http.ResponseWriter, r *http.Request) {
		defer func() {
			if recover() != nil {
				http.Error(w, "recovered", http.StatusInternalServerError)
			}
		}()
		l.ServeHTTP(w, r)
	},
	"signature": func(l layer, w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			http.Error(w, "bad signature", http.StatusForbidden)
			return
		}
		r = r.WithContext(r.Context())
		r.Body = io.NopCloser(bytes.NewReader(body))
		l.ServeHTTP(w, r)
	},
	"gunzip":  func(l layer, w http.ResponseWriter, r *http.Request) { decode(l, w, r, false) },
	"inflate": func(l layer, w http.ResponseWriter, r *http.Request) { decode(l, w, r, true) },
	"fragile": func(l layer, w http.ResponseWriter, r *http.Request) { // Its reader panics after 20,000 bytes.
		total := 0
		l.ServeHTTP(w, withBody(r, func(p []byte) (int, error) {
			if total == 20_000 {
				panic("a bug in a reader")
			}
			n, err := r.Body.Read(p[:min(len(p), 20_000-total)])
			total += n
			return n, err
		}))
	},
}

// undrawn has the middleware that only examples use.
var undrawn = map[string]func(layer, http.ResponseWriter, *http.Request){
	"verify": func(l layer, w http.ResponseWriter, r *http.Request) { // Its last read takes size milliseconds.
		l.ServeHTTP(w, withBody(r, func(p []byte) (int, error) {
			n, err := r.Body.Read(p)
			if err == io.EOF {
				time.Sleep(time.Duration(l.size) * time.Millisecond)
			}
			return n, err
		}))
	},
	"keepalive": func(l layer, w http.ResponseWriter, r *http.Request) { // It leaves the hop alone.
		if r.Header["Tenure-Fleet-Passed-By"] == nil {
			w = keepAliveWriter{w}
		}
		l.ServeHTTP(w, r)
	},
	"flushonly": func(l layer, w http.ResponseWriter, r *http.Request) { // Older loggers have Flush, but no Unwrap.
		l.ServeHTTP(struct {
			http.ResponseWriter
			http.Flusher
		}{w, w.(http.Flusher)}, r)
	},
	"noexpect": func(l layer, w http.ResponseWriter, r *http.Request) { // A proxy removes such headers.
		r = r.Clone(r.Context())
		r.Header.Del("Expect")
		l.ServeHTTP(w, r)
	},
	"deadlines": func(l layer, w http.ResponseWriter, r *http.Request) { // Its size is in milliseconds.
		deadline := time.Now().Add(time.Duration(l.size) * time.Millisecond)
		http.NewResponseController(w).SetReadDeadline(deadline)
		http.NewResponseController(w).SetWriteDeadline(deadline)
		l.ServeHTTP(w, r)
	},
	"needsgzip": func(l layer, w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodOptions && r.Header.Get("Content-Encoding") != "gzip" {
			http.Error(w, "not gzip", http.StatusUnsupportedMediaType)
			return
		}
		l.ServeHTTP(w, r)
	},
	"unsized": func(l layer, w http.ResponseWriter, r *http.Request) { // Some decompressors do this.
		r = r.Clone(r.Context())
		r.ContentLength = -1
		r.Header.Del("Content-Length")
		l.ServeHTTP(w, r)
	},
}

// decode decompresses a request's body. Some libraries keep Content-Encoding.
func decode(l layer, w http.ResponseWriter, r *http.Request, keepsHeader bool) {
	if r.Header.Get("Content-Encoding") == "gzip" {
		z, err := gzip.NewReader(r.Body)
		if err != nil {
			http.Error(w, "bad gzip", http.StatusUnsupportedMediaType)
			return
		}
		r = r.WithContext(r.Context())
		r.Body = z
		if !keepsHeader {
			r.Header.Del("Content-Encoding")
		}
	}
	l.ServeHTTP(w, r)
}

type reader func([]byte) (int, error)

func (r reader) Read(p []byte) (int, error) { return r(p) }

type wrappedBody struct {
	reader
	io.Closer
}

func withBody(r *http.Request, read reader) *http.Request {
	r = r.WithContext(r.Context())
	r.Body = wrappedBody{read, r.Body}
	return r
}

type logWriter struct {
	http.ResponseWriter
	status int
}

func (l *logWriter) Unwrap() http.ResponseWriter { return l.ResponseWriter }

func (l *logWriter) WriteHeader(status int) {
	if l.status < http.StatusOK {
		l.status = status
	}
	l.ResponseWriter.WriteHeader(status)
}

func (l *logWriter) Write(p []byte) (int, error) {
	l.status = max(l.status, http.StatusOK)
	return l.ResponseWriter.Write(p)
}

// A keepAliveWriter removes Connection: close.
type keepAliveWriter struct{ http.ResponseWriter }

func (k keepAliveWriter) Unwrap() http.ResponseWriter { return k.ResponseWriter }

func (k keepAliveWriter) WriteHeader(status int) {
	k.Header().Del("Connection")
	k.ResponseWriter.WriteHeader(status)
}

// A gzipWriter compresses a response whose status is 200, unless that has an encoding already.
type gzipWriter struct {
	http.ResponseWriter
	status int
	z      *gzip.Writer
}

func (g *gzipWriter) Unwrap() http.ResponseWriter { return g.ResponseWriter }

func (g *gzipWriter) WriteHeader(status int) {
	if g.status == 0 && status >= http.StatusOK {
		g.status = status
		if h := g.Header(); status == http.StatusOK && h["Content-Encoding"] == nil {
			h.Set("Content-Encoding", "gzip")
			h.Set("Content-Type", "text/plain") // The server would otherwise not detect a type.
			h.Del("Content-Length")
			g.z = must(gzip.NewWriterLevel(g.ResponseWriter, gzip.NoCompression))
		}
	}
	g.ResponseWriter.WriteHeader(status)
}

func (g *gzipWriter) Write(p []byte) (int, error) {
	if g.status == 0 {
		g.WriteHeader(http.StatusOK)
	}
	if g.z == nil {
		return g.ResponseWriter.Write(p)
	}
	return g.z.Write(p)
}

func (g *gzipWriter) FlushError() error {
	if g.status == 0 {
		g.WriteHeader(http.StatusOK)
	}
	if g.z != nil {
		g.z.Flush()
	}
	return http.NewResponseController(g.ResponseWriter).Flush()
}

func (g *gzipWriter) close() {
	if g.status == 0 {
		g.WriteHeader(http.StatusOK)
	}
	if g.z != nil {
		g.z.Close()
	}
}
