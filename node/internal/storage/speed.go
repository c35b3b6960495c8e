package storage

import (
	"sync"
	"time"

	"example.com/tenure/node/internal/pace"
)

// The number of syncs that one write takes.
const (
	logSyncs    = 1
	stableSyncs = 2 // bolt syncs its data pages and then a meta page
)

// speed measures the disk. It is safe for concurrent use.
type speed struct {
	mu      sync.Mutex
	syncs   pace.Window
	writing time.Time // when the latest write began; zero once a write has finished
}

// measure starts timing a write that takes the given number of syncs.
func (s *speed) measure(syncs int) (finished func()) {
	began := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.writing = began
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.writing = time.Time{}
		s.syncs.Add(time.Since(began) / time.Duration(syncs))
	}
}

// SyncTime estimates the duration of one sync from the latest writes.
func (g *Guarded) SyncTime() time.Duration {
	g.speed.mu.Lock()
	defer g.speed.mu.Unlock()
	return g.speed.syncs.Estimate()
}

// WritingFor returns how long the current write has been running, or 0 if there is none.
func (g *Guarded) WritingFor() time.Duration {
	g.speed.mu.Lock()
	defer g.speed.mu.Unlock()
	if g.speed.writing.IsZero() {
		return 0
	}
	return time.Since(g.speed.writing)
}

// SetStallAfter replaces [GuardConfig.StallAfter] for later calls.
func (g *Guarded) SetStallAfter(d time.Duration) { g.stallLimit.Store(int64(d)) }

func (g *Guarded) stallAfter() time.Duration { return time.Duration(g.stallLimit.Load()) }
