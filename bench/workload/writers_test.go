package workload

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"path"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestWritersMeasureAPauseAndFindALostWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		notes := map[string]string{}
		began := time.Now()
		// Only the tenant b is down, from second 1 to second 4.
		send := func(_ context.Context, method, url string) (string, error) {
			mu.Lock()
			defer mu.Unlock()
			if method == http.MethodGet {
				body, err := json.Marshal(notes)
				return string(body), err
			}
			elapsed := time.Since(began)
			if path.Dir(url) == "/notes/b" && elapsed > time.Second && elapsed <= 4*time.Second {
				return "", errors.New("down")
			}
			notes[path.Base(url)] = "x"
			return "", nil
		}
		w := startWriters(t.Context(), send, []string{"a", "b"}, 20)
		time.Sleep(2 * time.Second)
		err := w.awaitServed(t.Context())
		w.stop()
		failed := failedWrites(w.tenants)
		if err != nil || w.longestPause != 3100*time.Millisecond || failed != 30 {
			t.Errorf("got a pause of %v, %d failures and the error %v; want 3.1s, 30 and none", w.longestPause, failed, err)
		}
		if err := w.verify(t.Context()); err != nil {
			t.Errorf("verify with all writes: %v", err)
		}
		delete(notes, "3")
		if err := w.verify(t.Context()); err == nil || !strings.Contains(err.Error(), "/notes/b/3 is lost") {
			t.Errorf("verify without the write 3: %v", err)
		}
	})
}

func TestWritersKeepTheirRateAndClassifyFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		failures := map[string]error{
			"/notes/a": errors.New("503 Service Unavailable: not applied"),
			"/notes/b": context.DeadlineExceeded,
		}
		send := func(_ context.Context, _, url string) (string, error) {
			time.Sleep(5 * time.Second)
			return "", failures[path.Dir(url)]
		}
		w := startWriters(t.Context(), send, []string{"a", "b", "c", "d"}, 800)
		time.Sleep(time.Second + time.Microsecond)
		w.stop()
		if got := failedWrites(w.tenants); got != 400 {
			t.Errorf("%d writes failed, want 400", got)
		}
		if got := failedWrites(w.tenants[1:]); got != 200 {
			t.Errorf("%d writes of b, c and d failed, want 200", got)
		}
		if w.notApplied != 200 {
			t.Errorf("%d writes were not applied, want 200", w.notApplied)
		}
	})
}
