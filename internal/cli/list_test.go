package cli

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"example.com/tenure/internal/httpapi"
)

// Each page is printed before the next is requested, and has its own timeout.
func TestListStreamsPages(t *testing.T) {
	const pages, delay = 3, 100 * time.Millisecond
	out, err := os.Create(filepath.Join(t.TempDir(), "out"))
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	start := time.Now()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		page, _ := strconv.Atoi(r.FormValue("cursor"))
		if printed, _ := os.ReadFile(out.Name()); bytes.Count(printed, []byte("key-")) != page {
			t.Errorf("before page %d the output is %q", page, printed)
		}
		if page == pages {
			// The node gets the client's remaining time, less 250 ms for the response.
			left, _ := time.ParseDuration(r.Header.Get(httpapi.TimeoutHeader) + "ms")
			if began := time.Since(start) + left + 250*time.Millisecond - time.Minute; began < (pages-1)*delay {
				t.Errorf("the timeout of the last page began %v after the start", began)
			}
			io.WriteString(w, `{"leases":[]}`)
			return
		}
		time.Sleep(delay)
		fmt.Fprintf(w, `{"leases":[{"record":{"key":"key-%d"}}],"cursor":"%d"}`, page, page+1)
	}))
	defer server.Close()
	if err := exec(t.Context(), []string{"list", "--timeout", "1m", "--addr", server.URL}, nil, out, io.Discard, nil); err != nil {
		t.Fatal(err)
	}
}
