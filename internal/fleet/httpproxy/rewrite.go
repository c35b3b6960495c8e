package httpproxy

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"io"
	"net/http"
	"strconv"
	"strings"
)

var errRewritten = &StatusError{http.StatusBadGateway, "the request ran, but middleware would rewrite its response on both replicas; " + skipHint}

// responseSum describes a response as the handler wrote it.
func responseSum(status int, body []byte) string {
	return strconv.Itoa(status) + ":" + strconv.Itoa(len(body)) + ":" + contentSum(body)
}

// contentSum is a checksum that ignores whitespace.
func contentSum(body []byte) string {
	buf := buffers.Get().(*bytes.Buffer)
	defer recycle(buf)
	buf.Grow(len(body))
	content := buf.AvailableBuffer()
	for _, b := range body {
		if b > ' ' || b != ' ' && b != '\n' && b != '\r' && b != '\t' {
			content = append(content, b)
		}
	}
	return checksum(content)
}

// rewritten reports whether the owner's middleware changed the body of a successful
// response in a way that may be unsafe to repeat. Removing whitespace and indenting
// JSON are safe. Middleware that changes the status has replaced the response instead.
func (a *attempt) rewritten(status int, sum string, body []byte) bool {
	if status/100 != 2 || status == http.StatusNoContent || a.r.Method == http.MethodHead {
		return false
	}
	written, sameStatus := strings.CutPrefix(sum, strconv.Itoa(status)+":")
	digits, content, _ := strings.Cut(written, ":")
	length, _ := strconv.Atoi(digits)
	return sameStatus && (content != contentSum(body) || len(body) > length && !json.Valid(body))
}

// decompress undoes gzip that ignored Accept-Encoding, and reports whether that
// restored the handler's body.
func (a *attempt) decompress(response *http.Response, sum string, body *bytes.Buffer) bool {
	if first(response.Header, "Content-Encoding") != "gzip" {
		return false
	}
	z, err := gzip.NewReader(body)
	if err != nil {
		return false
	}
	plain, err := io.ReadAll(io.LimitReader(z, mostKept+1))
	if err != nil || len(plain) > mostKept || a.rewritten(response.StatusCode, sum, plain) {
		return false
	}
	body.Reset()
	body.Write(plain)
	delete(response.Header, "Content-Encoding")
	delete(response.Header, "Content-Length")
	return true
}
