package wire

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/internal/wire/wiretest"
)

// Links that open at different times beat at one shared instant per interval.
func TestLinksShareWakeups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const interval = time.Second
		var mu sync.Mutex
		slots := make(map[int]bool)
		for range 100 {
			time.Sleep(13 * time.Millisecond)
			last := time.Now().Round(interval)
			l := &link{onSilence: func(time.Duration) {
				mu.Lock()
				defer mu.Unlock()
				if since := time.Since(last); since != interval {
					t.Errorf("a beat came after %v", since)
				}
				last = time.Now()
				slots[last.Nanosecond()] = true
			}}
			near, _ := wiretest.Pipe()
			l.open(near, Config{PingInterval: interval})
			defer l.end(ErrClosed)
		}
		time.Sleep(3 * interval)
		mu.Lock()
		defer mu.Unlock()
		if len(slots) != 1 {
			t.Errorf("the links beat at %d instants per interval, want 1", len(slots))
		}
	})
}
