// Package lossy writes messages without waiting for their reader. Standard error may be a
// pipe that nobody reads. A process that supervises another must still react to it, stop
// renewing its leases and exit. Package logqueue does the same for structured logs.
package lossy

import (
	"io"
	"sync"
	"time"
)

const (
	maxPending = 64 << 10        // bytes that may wait before messages are dropped
	flushTime  = 3 * time.Second // how long Flush waits for the reader
)

// A Writer passes messages on in order, and drops whole messages while too many wait.
// It is safe for concurrent use.
type Writer struct {
	out io.Writer

	mu      sync.Mutex
	pending []byte
	idle    chan struct{} // closed once everything is written; nil while nothing waits
}

// NewWriter returns a Writer for out. The caller should call Flush before it exits.
func NewWriter(out io.Writer) *Writer { return &Writer{out: out} }

// Write queues one message. It never blocks or fails.
func (w *Writer) Write(message []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.pending) < maxPending {
		w.pending = append(w.pending, message...)
	}
	if w.idle == nil {
		w.idle = make(chan struct{})
		go w.drain()
	}
	return len(message), nil
}

func (w *Writer) drain() {
	for text := w.take(); len(text) > 0; text = w.take() {
		_, _ = w.out.Write(text) // there is nowhere to report a failure
	}
}

// take returns the pending messages. If there are none, the Writer becomes idle.
func (w *Writer) take() []byte {
	w.mu.Lock()
	defer w.mu.Unlock()
	text := w.pending
	w.pending = nil
	if len(text) == 0 {
		close(w.idle)
		w.idle = nil
	}
	return text
}

// Flush waits up to 3 s until all messages are written.
func (w *Writer) Flush() {
	w.mu.Lock()
	idle := w.idle
	w.mu.Unlock()
	if idle == nil {
		return
	}
	select {
	case <-idle:
	case <-time.After(flushTime):
	}
}
