package holder

import (
	"time"

	"github.com/hashicorp/go-hclog"
)

const (
	warningsPerWindow = 10
	warningWindow     = 10 * time.Second
)

// A warningLimit reduces a mass event to a few warnings and one summary. It is guarded
// by the holder's lock.
type warningLimit struct {
	count int // in the current window
	until time.Duration
}

// allow counts a warning and reports whether to log it.
func (w *warningLimit) allow(now time.Duration) bool {
	if w.count == 0 || now >= w.until && !w.pending() {
		*w = warningLimit{until: now + warningWindow}
	}
	w.count++
	return !w.pending()
}

// pending reports whether a summary is due at the end of the window.
func (w *warningLimit) pending() bool { return w.count > warningsPerWindow }

func (w *warningLimit) summarize(log hclog.Logger) {
	if w.pending() {
		log.Warn("more leases were lost or released unused", "leases", w.count-warningsPerWindow)
		w.count = 0
	}
}
