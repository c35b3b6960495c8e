package fleet

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
)

// overload is the number of runnable threads per CPU from which replicas miss their deadlines.
const overload = 3

// watchLoad watches the machine until ctx is cancelled, and then records whether it was overloaded.
// The scheduler can favor the harness, which mostly sleeps, so its own delays do not suffice. They
// do show a container's CPU limit, which the load average does not.
func (r *recorder) watchLoad(ctx context.Context) {
	const interval = 4 * retryWait
	var slept time.Duration
	var load float64
	for nemesis.Sleep(ctx, interval) {
		slept += interval
		load = max(load, loadAverage())
	}
	if problem := describeOverload(load, runtime.NumCPU(), r.now()-slept-interval, r.now()); problem != "" {
		r.write(history.Event{Kind: history.Note, F: history.Overloaded, Msg: "the machine was overloaded: " + problem +
			". Use a less busy machine, or raise the program's TTL and --ttl"})
	}
}

// describeOverload returns "" unless the load average or the harness's delay during a run shows an overload.
func describeOverload(load float64, cpus int, delay, length time.Duration) string {
	switch {
	case load >= float64(overload*cpus):
		return fmt.Sprintf("its load average reached %.0f on %d CPUs", load, cpus)
	case delay > length/10:
		return fmt.Sprintf("jepsen-lite waited for a CPU for %.1fs of %.1fs", delay.Seconds(), length.Seconds())
	}
	return ""
}

// loadAverage returns that of the last minute, or 0 on other systems than Linux.
func loadAverage() (load float64) {
	text, _ := os.ReadFile("/proc/loadavg")
	_, _ = fmt.Sscan(string(text), &load)
	return load
}
