package holder

import (
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// A fakeHost has the three clocks of a host that can be suspended.
type fakeHost struct {
	wall, mono, boot time.Duration
	syscalls         int
	interrupt        func() // runs before each reading, if set
}

func (h *fakeHost) run(d time.Duration)     { h.mono += d; h.suspend(d) }
func (h *fakeHost) suspend(d time.Duration) { h.wall += d; h.boot += d }

func (h *fakeHost) clock() *bootClock {
	read := func(clock *time.Duration) time.Duration {
		if h.interrupt != nil {
			h.interrupt()
		}
		return *clock
	}
	return &bootClock{
		exact: func() time.Duration { h.syscalls++; return read(&h.boot) },
		cheap: func() (wall, mono time.Duration) { return read(&h.wall), read(&h.mono) },
	}
}

func TestUpperBoundCoversEverySuspend(t *testing.T) {
	spans := rapid.SampledFrom([]time.Duration{0, 0, 0, 1, skewTolerance / 2, skewTolerance, skewTolerance + 1, sampleLife, time.Hour})
	rapid.Check(t, func(t *rapid.T) {
		h := &fakeHost{}
		events := rapid.SampledFrom([]func(time.Duration){h.run, h.suspend, func(d time.Duration) { h.wall += d }})
		h.interrupt = func() { events.Draw(t, "event")(spans.Draw(t, "span")) }
		c := h.clock()
		for range 50 {
			h.interrupt()
			called := h.boot
			if bound := c.upperBound(); bound < called {
				t.Fatalf("bound %v at %v", bound, called)
			}
		}
	})
}

func TestGateOnBootClock(t *testing.T) {
	const fence = time.Second
	for name, c := range map[string]struct {
		event func(*fakeHost)
		open  bool
	}{
		"at the fence":           {func(h *fakeHost) { h.run(fence) }, false},
		"just before the fence":  {func(h *fakeHost) { h.run(fence - 1) }, true},
		"step forward":           {func(h *fakeHost) { h.wall += time.Hour }, true},
		"step back":              {func(h *fakeHost) { h.wall -= time.Hour }, true},
		"suspend":                {func(h *fakeHost) { h.suspend(fence) }, false},
		"suspend, longer step":   {func(h *fakeHost) { h.suspend(fence); h.wall -= fence + 2*skewTolerance }, false},
		"suspend, matching step": {func(h *fakeHost) { h.suspend(fence); h.wall -= fence; h.run(sampleLife + 1) }, false},
		"system call forbidden":  {func(h *fakeHost) { h.run(sampleLife + 1); h.boot = math.MaxInt64 }, false},
	} {
		h, g := &fakeHost{}, &gate{}
		clock := h.clock()
		g.advance(fence)
		g.pass(clock)
		c.event(h)
		if first, second := g.pass(clock), g.pass(clock); first != c.open || second != c.open {
			t.Errorf("%s: open is %t, then %t; want %t", name, first, second, c.open)
		}
	}
}

func TestGateMakesOneSystemCallPerSample(t *testing.T) {
	h, g := &fakeHost{}, &gate{}
	clock := h.clock()
	g.advance(time.Second)
	for h.mono < 10*sampleLife && g.pass(clock) {
		h.run(time.Microsecond)
	}
	if h.syscalls != 10 {
		t.Errorf("%d system calls in %v, want 10", h.syscalls, h.mono)
	}
}

// A reader that mixed two samples would miss a suspend.
func TestUpperBoundConcurrently(t *testing.T) {
	var suspended atomic.Int64
	now := func() time.Duration { return time.Duration(suspended.Load()) }
	c := &bootClock{exact: now, cheap: func() (wall, mono time.Duration) { return now(), 0 }}
	var readers sync.WaitGroup
	for range 4 {
		readers.Go(func() {
			for i := range 200_000 {
				if i%4 == 0 {
					suspended.Add(int64(time.Second))
				}
				if called, bound := now(), c.upperBound(); bound < called {
					t.Errorf("bound %v at %v", bound, called)
					return
				}
			}
		})
	}
	readers.Wait()
}
