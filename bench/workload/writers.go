package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"
)

// writers write new notes on a fixed schedule, without waiting for responses, and never repeat one.
type writers struct {
	send    func(ctx context.Context, method, path string) (string, error)
	tenants []*writingTenant
	stopped chan struct{}
	running sync.WaitGroup

	mu           sync.Mutex // also of the tenants
	longestPause time.Duration
	notApplied   int // This counts the failed writes whose response says that they did not run.
	firstFailure error
}

type writingTenant struct {
	path     string
	failed   int
	acked    []string  // the IDs of its notes
	lastAck  time.Time // or the start of the writers
	lastSent time.Time // of the write that was acknowledged last
}

// startWriters sends rate writes per second, to the tenants in turn.
func startWriters(ctx context.Context, send func(context.Context, string, string) (string, error), tenants []string, rate uint) *writers {
	w := &writers{send: send, stopped: make(chan struct{})}
	for _, name := range tenants {
		w.tenants = append(w.tenants, &writingTenant{path: "/notes/" + name, lastAck: time.Now()})
	}
	w.running.Go(func() {
		due := time.Now()
		for n := 0; ; n++ {
			due = due.Add(time.Second / time.Duration(rate))
			select {
			case <-time.After(time.Until(due)): // a ticker would skip writes on a busy machine
				w.running.Go(func() { w.write(ctx, w.tenants[n%len(tenants)], strconv.Itoa(n)) })
			case <-w.stopped:
				return
			}
		}
	})
	return w
}

func (w *writers) write(ctx context.Context, t *writingTenant, id string) {
	sent := time.Now()
	_, err := w.send(ctx, http.MethodPut, t.path+"/"+id)
	w.mu.Lock()
	defer w.mu.Unlock()
	if err != nil {
		t.failed++
		if strings.Contains(err.Error(), "not applied") {
			w.notApplied++
		}
		w.firstFailure = cmp.Or(w.firstFailure, err)
		return
	}
	w.longestPause = max(w.longestPause, time.Since(t.lastAck))
	t.acked = append(t.acked, id)
	t.lastAck = time.Now()
	t.lastSent = sent
}

// awaitServed waits until each tenant has had a write acknowledged that was sent after this call.
func (w *writers) awaitServed(ctx context.Context) error {
	began := time.Now()
	return pollUntil(ctx, func() error {
		w.mu.Lock()
		defer w.mu.Unlock()
		for _, t := range w.tenants {
			if !t.lastSent.After(began) {
				return fmt.Errorf("%s has acknowledged no write for %v", t.path, time.Since(t.lastAck))
			}
		}
		return nil
	})
}

// stop returns once every write has succeeded or failed.
func (w *writers) stop() {
	close(w.stopped)
	w.running.Wait()
}

// failedWrites returns the sum over the tenants. Their writers must have stopped.
func failedWrites(tenants []*writingTenant) int {
	total := 0
	for _, t := range tenants {
		total += t.failed
	}
	return total
}

// verify fails if an acknowledged write is missing. The writers must have stopped.
func (w *writers) verify(ctx context.Context) error {
	for _, t := range w.tenants {
		body, err := w.send(ctx, http.MethodGet, t.path)
		if err != nil {
			return err
		}
		var notes map[string]string
		if err := json.Unmarshal([]byte(body), &notes); err != nil {
			return fmt.Errorf("read %s: %w", t.path, err)
		}
		for _, id := range t.acked {
			if notes[id] == "" {
				return fmt.Errorf("the acknowledged write %s/%s is lost", t.path, id)
			}
		}
	}
	return nil
}
