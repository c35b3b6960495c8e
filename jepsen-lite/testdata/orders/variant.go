package main

// .ci/checks/detection adds this file to durable/integration/orders. Its flags make that service store
// a failed write later, which is correct, and must not look like a write without the epoch check.

import (
	"context"
	"flag"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

var (
	retries   = flag.Bool("retry", false, "retry a failed write for up to 10 s, also after its client has left")
	hasOutbox = flag.Bool("outbox", false, "record each write on disk, and replay the unfinished ones after a restart")
)

var accountLocks sync.Map // of *sync.Mutex by *account

// addOnce is add, but a repeated item succeeds without a second row.
func (a *app) addOnce(w http.ResponseWriter, r *http.Request, t *account) error {
	lock, _ := accountLocks.LoadOrStore(t, new(sync.Mutex))
	lock.(*sync.Mutex).Lock()
	defer lock.(*sync.Mutex).Unlock()
	t.mu.Lock()
	stored, broken := slices.Contains(t.items, r.PathValue("item")), t.broken
	t.mu.Unlock()
	if broken != nil || stored {
		return broken
	}
	return a.add(w, r, t)
}

// persistent adds the retries and the outbox to the service's routes.
func (a *app) persistent(next http.Handler) http.Handler {
	outbox := filepath.Join(a.dataDir, "..", filepath.Base(a.dataDir)+"-outbox")
	_ = os.MkdirAll(outbox, 0o755) // the first write reports a failure
	entries, _ := os.ReadDir(outbox)
	go func() {
		for _, entry := range slices.Backward(entries) {
			path, _ := url.PathUnescape(entry.Name())
			if retry(next, path).Code == http.StatusOK {
				_ = os.Remove(filepath.Join(outbox, entry.Name())) // otherwise it is replayed again
			}
		}
	}()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			next.ServeHTTP(w, r)
			return
		}
		entry := filepath.Join(outbox, url.PathEscape(r.URL.Path))
		if *hasOutbox {
			if err := os.WriteFile(entry, nil, 0o644); err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
				return
			}
		}
		response := httptest.NewRecorder()
		next.ServeHTTP(response, r)
		if *retries && response.Code != http.StatusOK {
			response = retry(next, r.URL.Path)
		}
		if response.Code == http.StatusOK {
			_ = os.Remove(entry)
		}
		maps.Copy(w.Header(), response.Header())
		w.WriteHeader(response.Code)
		_, _ = response.Body.WriteTo(w) // the client may have left
	})
}

// retrying limits the concurrent retries, which would otherwise overload the service during a fault.
var retrying = make(chan struct{}, 8)

func retry(next http.Handler, path string) *httptest.ResponseRecorder {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	response := httptest.NewRecorder()
	response.Code = http.StatusServiceUnavailable
	select {
	case retrying <- struct{}{}:
		defer func() { <-retrying }()
	default:
		return response
	}
	for response.Code != http.StatusOK && ctx.Err() == nil {
		time.Sleep(300 * time.Millisecond)
		response = httptest.NewRecorder()
		next.ServeHTTP(response, httptest.NewRequestWithContext(ctx, http.MethodPost, path, nil))
	}
	return response
}
