package task

import (
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

const (
	// summaryWindow is the period that one summary covers.
	summaryWindow = 10 * time.Second
	// linesInFull is how many lines with one message are logged per window.
	linesInFull = 3
)

// A SummaryLog logs events that can affect every tenant at the same time. It logs
// the first few lines of each message, and then how many it left out.
type SummaryLog struct {
	Group  *Group
	Logger hclog.Logger

	mu     sync.Mutex
	counts map[string]int // in the current window, by message
}

// Log logs or counts one event. The caller must be a goroutine of the group.
func (s *SummaryLog) Log(level hclog.Level, message, tenant string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.counts == nil {
		s.counts = make(map[string]int)
	}
	if s.counts[message]++; s.counts[message] == 1 {
		s.Group.Go(func() { s.summarize(level, message) })
	}
	if s.counts[message] <= linesInFull {
		s.Logger.Log(level, message, "tenant", tenant, "error", err)
	}
}

func (s *SummaryLog) summarize(level hclog.Level, message string) {
	Sleep(s.Group.Life, summaryWindow)
	s.mu.Lock()
	defer s.mu.Unlock()
	if more := s.counts[message] - linesInFull; more > 0 {
		s.Logger.Log(level, message, "more_tenants", more, "within", summaryWindow)
		s.counts[message] = linesInFull
	}
	if s.Group.Life.Err() == nil { // a closing replica starts no new window
		delete(s.counts, message)
	}
}
