//go:build !unix

package running

import "time"

// cpuTime is unknown here, so only the scheduler's delay stops the limit from growing.
func cpuTime() time.Duration { return 0 }
