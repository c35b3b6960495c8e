package httpapi

import (
	"fmt"
	"io"
	"net/http"
	"slices"

	"example.com/tenure"
)

const (
	// PartItems is how many items of a request the node processes at a time.
	PartItems = 10_000
	// pendingMemory is the cost of a decoded item whose part has not started.
	pendingMemory = 128
)

// spendItems accounts for a request of count items, processed part at a time.
func (r *request) spendItems(count, part int) error {
	return r.spend(min(count, part)*itemMemory + max(count-part, 0)*pendingMemory)
}

// inParts responds with the result of each item. Beyond part items it streams the
// results, so that only one part's results are in memory.
func inParts[T any](s *server, r *request, items []T, part int, apply func([]T) []tenure.Result) (any, error) {
	if len(items) <= part {
		return s.many(apply(items), len(items))
	}
	const head, tail = `{"results":[`, "]}\n"
	r.writer.Header().Set("Content-Type", "application/json")
	separator := head
	for chunk := range slices.Chunk(items, part) {
		results, miscount := s.many(apply(chunk), len(chunk))
		body, err := encode(results)
		if miscount != nil || err != nil {
			panic(http.ErrAbortHandler) // the client must not take this for a complete response
		}
		if _, err := fmt.Fprintf(r.writer, "%s%s", separator, body.Bytes()[len(head):body.Len()-len(tail)]); err != nil {
			return nil, nil // the client is gone
		}
		separator = ","
	}
	_, _ = io.WriteString(r.writer, tail)
	return nil, nil
}
