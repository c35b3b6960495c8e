package fleet_test

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

// A hungWriter is a standard error whose reader hangs, until it is closed.
type hungWriter chan struct{}

func (w hungWriter) Write(line []byte) (int, error) { <-w; return len(line), nil }

// A log that nobody reads holds up neither a request nor Close.
func TestLogThatNobodyReads(t *testing.T) {
	virtual(t, func(t *testing.T) {
		read := make(hungWriter)
		defer close(read)
		f, err := fleet.Join(t.Context(), fleet.Config[string]{
			Name: "f", Cluster: holdertest.NewStore(nil), Replica: "r1", Tenants: fleet.Fixed("ann"),
			Open:   func(_ context.Context, tenant string, _ *holder.Lease) (string, error) { return tenant, nil },
			Logger: hclog.New(&hclog.LoggerOptions{Output: read}),
		})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/ann", nil)
		r.SetPathValue("tenant", "ann")
		f.Handle(fleet.PathValue("tenant"), func(http.ResponseWriter, *http.Request, string) error { return errors.New("no such page") }).ServeHTTP(w, r)
		if w.Code != http.StatusInternalServerError {
			t.Errorf("the answer is %d: %s", w.Code, w.Body)
		}
		if err := f.Close(); err != nil {
			t.Error(err)
		}
	})
}

// A slowLog takes a millisecond a line, as a pipe may.
type slowLog struct{ lines atomic.Int64 }

func (l *slowLog) Write(p []byte) (int, error) {
	time.Sleep(time.Millisecond)
	l.lines.Add(int64(bytes.Count(p, []byte("\n"))))
	return len(p), nil
}

// Close flushes the log before it returns, because the process may then exit.
func TestCloseFlushesTheLog(t *testing.T) {
	log := &slowLog{}
	inWorld(t, 1, 30, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Logger = hclog.New(&hclog.LoggerOptions{Output: log, Level: hclog.Warn})
			c.Close = func(*book) error { return errors.New("its last page could not be written") }
		}
	}, func(_ *world, all []*replica) {
		_ = all[0].Close()
		written := log.lines.Load()
		time.Sleep(time.Second)
		if written == 0 || written != log.lines.Load() {
			t.Errorf("%d of %d lines are written when Close returns", written, log.lines.Load())
		}
	})
}

// A logBuffer collects log lines and can be read while they are written.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(line []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(line)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
