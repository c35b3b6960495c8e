package holder

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure"
)

const (
	// sampleLife is how long, on the monotonic clock, the gate relies on a sample.
	sampleLife = time.Millisecond
	// skewTolerance is how far the wall and monotonic clocks may diverge meanwhile.
	skewTolerance = 100 * time.Microsecond
)

// A bootClock counts while the host is suspended. Reading it takes a system call, so
// the gate uses an upper bound from the wall and monotonic clocks, which need none: a
// suspend advances only the first. docs/design/safety.md has the argument.
type bootClock struct {
	exact func() time.Duration // math.MaxInt64 if it cannot be read
	cheap func() (wall, mono time.Duration)

	// The newest sample of the three clocks, behind a sequence lock.
	sampling         sync.Mutex
	version          atomic.Uint64 // odd during a write, 0 before the first
	wall, mono, boot atomic.Int64
}

func (c *bootClock) Now() time.Duration { return c.exact() }

func (c *bootClock) AfterFunc(d time.Duration, f func()) tenure.Timer { return time.AfterFunc(d, f) }

// roughNow returns the time or a slightly later one, usually without a system call. No fence may count from it.
func (h *Holder) roughNow() time.Duration {
	if boot, ok := h.clock.(*bootClock); ok {
		return boot.upperBound()
	}
	return h.clock.Now()
}

// upperBound returns at least what Now would have returned at the call.
func (c *bootClock) upperBound() time.Duration {
	version := c.version.Load()
	wall, mono := c.cheap()
	elapsed := mono - time.Duration(c.mono.Load())
	skew := wall - time.Duration(c.wall.Load()) - elapsed
	bound := time.Duration(c.boot.Load()) + elapsed + skewTolerance
	consistent := version != 0 && version%2 == 0 && version == c.version.Load()
	if consistent && elapsed <= sampleLife && skew.Abs() <= skewTolerance {
		return bound
	}
	return c.sample(wall, mono)
}

// sample reads the exact clock after the given readings, so that a delay in between
// only raises later bounds.
func (c *bootClock) sample(wall, mono time.Duration) time.Duration {
	boot := c.exact()
	if boot != math.MaxInt64 && c.sampling.TryLock() {
		c.version.Add(1)
		c.wall.Store(int64(wall))
		c.mono.Store(int64(mono))
		c.boot.Store(int64(boot))
		c.version.Add(1)
		c.sampling.Unlock()
	}
	return boot
}
