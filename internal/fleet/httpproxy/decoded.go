package httpproxy

import (
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"
)

// Some middleware decompresses a request's body, and keeps its Content-Encoding. The hop must omit that header,
// or the owner would decompress the body again. Other middleware wraps a body without changing it, and the
// owner may need the header. This file tells the two apart.

const (
	// gzipMagic is the start of every gzip stream.
	gzipMagic = "\x1f\x8b"
	// peekTime limits the wait for the start of a body, because a full-duplex client may wait for the response first.
	peekTime = time.Second
)

// signsEncoding reports whether a request's signature lists Content-Encoding, as those of AWS and of
// RFC 9421 can. The owner's middleware then needs that header.
func signsEncoding(r *http.Request) bool {
	return slices.ContainsFunc([]string{first(r.Header, "Authorization"), first(r.Header, "Signature-Input"), first(r.Header, "Signature"), r.URL.RawQuery},
		func(text string) bool { return strings.Contains(text, "content-encoding") })
}

// isDecoded reports whether there is evidence that source has decompressed the body of r.
func (b *outBody) isDecoded(r *http.Request, source io.Reader) bool {
	if _, isGzipReader := source.(interface{ Multistream(bool) }); isGzipReader {
		return true
	}
	if b.stream == nil {
		return !mayBeGzip(b.data) || r.ContentLength >= 0 && b.length != r.ContentLength
	}
	if b.stream.arrived() == 0 {
		b.stream.peek(r.Context())
	}
	b.stream.mu.Lock()
	defer b.stream.mu.Unlock()
	return !mayBeGzip(b.stream.kept.data)
}

// mayBeGzip reports whether a gzip stream can begin with these bytes.
func mayBeGzip(head []byte) bool {
	return strings.HasPrefix(gzipMagic, string(head[:min(len(head), len(gzipMagic))]))
}

// peek reads the first bytes ahead. If they are late, it returns while the read continues.
func (b *replay) peek(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, peekTime)
	defer cancel()
	go func() {
		defer cancel()
		b.prefetch(ctx, make([]byte, len(gzipMagic)))
	}()
	<-ctx.Done()
}
