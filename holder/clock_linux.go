package holder

import (
	"math"
	"time"

	"golang.org/x/sys/unix"

	"example.com/tenure"
)

// newBootClock returns CLOCK_BOOTTIME, counted from now so that readings stay small.
func newBootClock() tenure.Clock {
	origin, err := boottime()
	if err != nil { // a sandbox that forbids the call: then as on other systems
		return tenure.MonotonicClock()
	}
	start := time.Now()
	return &bootClock{
		exact: func() time.Duration {
			now, err := boottime()
			if err != nil { // forbidden later: past every fence, so gates close and stay closed
				return math.MaxInt64
			}
			return now - origin
		},
		cheap: func() (wall, mono time.Duration) {
			now := time.Now()
			return time.Duration(now.UnixNano()), now.Sub(start)
		},
	}
}

// boottime reads the time since the host's boot.
func boottime() (time.Duration, error) {
	var ts unix.Timespec
	err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts)
	return time.Duration(ts.Nano()), err
}
