package httpproxy

import (
	"bytes"
	"hash/crc32"
	"net"
	"net/http"
	"strconv"
	"strings"

	"example.com/tenure/internal/fleet/link"
)

// A receipt identifies the replica that produced a response, and describes the
// response as the handler wrote it. On the wire it is "PROOF REPLICA", followed by
// optional words. Unknown words are ignored.
type receipt struct {
	proof, replica string
	buffered       bool     // "buffered": the handler has returned
	streamed       bool     // "streamed": the handler is still running
	outside        bool     // "outside": the request did not reach Handle
	length         bool     // "length": the handler set Content-Length itself
	size           int      // "size=BYTES" of a large buffered body, as a hint
	sum            string   // "sum=...", if the envelope asked for it; see responseSum
	unset          []string // "unset=NAME": a header that the handler removed
}

func (r receipt) String() string {
	var b strings.Builder
	b.Grow(64)
	b.WriteString(r.proof)
	b.WriteByte(' ')
	b.WriteString(r.replica)
	if r.buffered {
		b.WriteString(" buffered")
	}
	if r.streamed {
		b.WriteString(" streamed")
	}
	if r.outside {
		b.WriteString(" outside")
	}
	if r.length {
		b.WriteString(" length")
	}
	if r.size > smallBody {
		b.WriteString(" size=" + strconv.Itoa(r.size))
	}
	if r.sum != "" {
		b.WriteString(" sum=" + r.sum)
	}
	for _, name := range r.unset {
		b.WriteString(" unset=" + name)
	}
	return b.String()
}

func parseReceipt(h http.Header) (r receipt) {
	var rest string
	r.proof, rest, _ = strings.Cut(first(h, headerReceipt), " ")
	r.replica, rest, _ = strings.Cut(rest, " ")
	for word := range strings.SplitSeq(rest, " ") {
		switch name, value, _ := strings.Cut(word, "="); name {
		case "buffered":
			r.buffered = true
		case "streamed":
			r.streamed = true
		case "outside":
			r.outside = true
		case "length":
			r.length = true
		case "size":
			r.size, _ = strconv.Atoi(value)
		case "sum":
			r.sum = value
		case "unset":
			r.unset = append(r.unset, value)
		}
	}
	return r
}

// first is Header.Get for a name in canonical form.
func first(h http.Header, name string) string {
	if values := h[name]; len(values) > 0 {
		return values[0]
	}
	return ""
}

func checksum(body []byte) string { return strconv.FormatUint(uint64(crc32.ChecksumIEEE(body)), 16) }

// A receiptConn adds a receipt to the response that a handler writes to a
// hijacked connection, after the status line.
type receiptConn struct {
	net.Conn
	pending string // the header line, until it is written
}

func (c *receiptConn) Write(p []byte) (int, error) {
	if c.pending == "" {
		return c.Conn.Write(p)
	}
	end := bytes.IndexByte(p, '\n') + 1
	if end == 0 {
		return c.Conn.Write(p)
	}
	line := c.pending
	c.pending = ""
	n, err := c.Conn.Write(append(append(p[:end:end], line...), p[end:]...))
	return max(n-len(line), 0), err
}

func (c *receiptConn) CloseWrite() error { return link.CloseWrite(c.Conn) }
