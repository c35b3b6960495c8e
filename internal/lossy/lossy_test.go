package lossy

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestReaderThatStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, out := io.Pipe()
		w := NewWriter(out)
		began := time.Now()
		var all strings.Builder
		for i := range maxPending {
			fmt.Fprintln(io.MultiWriter(w, &all), "message", i)
			synctest.Wait()
		}
		w.Flush()
		if took := time.Since(began); took != flushTime {
			t.Errorf("writing and flushing took %v, want %v", took, flushTime)
		}

		go func() {
			w.Flush()
			out.Close()
		}()
		read, _ := io.ReadAll(r)
		text := string(read)
		if len(text) < maxPending || len(text) > maxPending+100 || !strings.HasPrefix(all.String(), text) || !strings.HasSuffix(text, "\n") {
			t.Errorf("read %d bytes, want the first whole messages of about %d bytes", len(text), maxPending)
		}
	})
}
