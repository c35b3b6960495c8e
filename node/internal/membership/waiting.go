package membership

import (
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

// A waiting describes to the operator why the node cannot serve yet.
type waiting struct {
	mu     sync.Mutex
	text   string
	since  time.Time // when the first text was set
	told   string    // the last one that was logged
	toldAt time.Time
}

func (w *waiting) set(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.text = fmt.Sprintf(format, args...)
	if w.since.IsZero() {
		w.since = time.Now()
	}
}

// The reason is first logged after waitingPatience. Changes are logged at most once per
// waitingEvery.
const (
	waitingPatience = 5 * time.Second
	waitingEvery    = 10 * time.Second
)

// tell logs the reason if it has changed, within the limits of waitingPatience and waitingEvery.
func (w *waiting) tell(log hclog.Logger) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.text == w.told || time.Since(w.since) < waitingPatience || time.Since(w.toldAt) < waitingEvery {
		return
	}
	w.told, w.toldAt = w.text, time.Now()
	log.Warn("waiting", "for", w.text)
}

func (w *waiting) get() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.text
}

// WaitsFor returns why the node cannot serve yet.
func (m *Membership) WaitsFor() string { return m.waiting.get() }
