package httpapi

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"
)

// An Epoch is an epoch in a request: a JSON number or, as early clients send it, a
// string of digits.
type Epoch uint64

// UnmarshalJSON implements [encoding/json.Unmarshaler].
func (e *Epoch) UnmarshalJSON(raw []byte) error {
	if n, err := strconv.ParseUint(string(bytes.Trim(raw, `"`)), 10, 64); err == nil {
		*e = Epoch(n)
		return nil
	}
	return json.Unmarshal(raw, (*uint64)(e))
}

// maxIgnoredBody limits the body of a request whose method takes none.
const maxIgnoredBody = 64 << 10

// discardBody skips the body that some clients send with GET and DELETE.
func discardBody(w http.ResponseWriter, r *http.Request) error {
	if r.ContentLength <= maxIgnoredBody {
		if _, err := io.CopyN(io.Discard, r.Body, maxIgnoredBody+1); err == io.EOF {
			_ = http.NewResponseController(w).SetReadDeadline(time.Time{}) // a deadline would end a watch
			return nil
		}
	}
	return invalid("body", "given", fmt.Sprintf("omitted for %s, or complete and at most %d bytes", r.Method, maxIgnoredBody))
}
