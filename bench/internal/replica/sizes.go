package replica

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"path/filepath"
	"strconv"
	"time"
)

var jsonText = bytes.Repeat([]byte(`{"id":12345,"name":"two words"},`), 1<<10)

// respondWithSize serves /sized/TENANT/SIZE, where SIZE is "file", "rows" or a number of bytes.
func (s *service) respondWithSize(w http.ResponseWriter, r *http.Request, size string) {
	_, cancel := context.WithTimeout(r.Context(), time.Minute) // A database call does this too.
	defer cancel()
	_, _ = io.Copy(io.Discard, r.Body) // The client reports a broken connection.
	w.Header().Set("Content-Type", "application/json")
	switch size {
	case "file":
		http.ServeFile(w, r, filepath.Join(s.Dir, "file"))
	case "rows":
		for range 50_000 {
			_, _ = w.Write(jsonText[:100])
		}
	default:
		for left, _ := strconv.Atoi(size); left > 0; left -= len(jsonText) {
			_, _ = w.Write(jsonText[:min(left, len(jsonText))])
		}
	}
}

// A loggedWriter is like the wrapper of an access log.
type loggedWriter struct{ http.ResponseWriter }

func (w loggedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func logged(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { next.ServeHTTP(loggedWriter{w}, r) })
}
