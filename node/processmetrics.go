package node

import (
	"bytes"
	"io"
	"os"
	"runtime"
	"runtime/metrics"
	"strconv"
	"strings"
	"time"

	"example.com/tenure/internal/exposition"
)

var processStart = time.Now()

// writeProcessMetrics writes a subset of the Prometheus client's standard metrics,
// under the same names, without linking that client.
func writeProcessMetrics(w io.Writer) error {
	var out exposition.Writer
	samples := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/memory/classes/total:bytes"}, {Name: "/gc/cycles/total:gc-cycles"}}
	metrics.Read(samples)
	out.Gauge("go_goroutines", "Number of goroutines.", float64(runtime.NumGoroutine()))
	out.Gauge("go_memstats_heap_alloc_bytes", "Memory used by heap objects.", float64(samples[0].Value.Uint64()))
	out.Gauge("go_memstats_sys_bytes", "Memory mapped by the Go runtime.", float64(samples[1].Value.Uint64()))
	out.Counter("go_gc_cycles_total_gc_cycles_total", "Completed garbage collections.", samples[2].Value.Uint64())
	out.Gauge("process_start_time_seconds", "Start of the process, in Unix time.", float64(processStart.Unix()))
	if stat, err := os.ReadFile("/proc/self/stat"); err == nil {
		// Field numbers are those of proc(5). Field 2, the command in parentheses, may contain spaces.
		const firstField, utime, stime, rss, ticksPerSecond = 3, 14, 15, 24, 100
		fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
		field := func(number int) float64 {
			value, _ := strconv.ParseFloat(fields[number-firstField], 64)
			return value
		}
		if len(fields) > rss-firstField {
			out.FloatCounter("process_cpu_seconds_total", "User and system CPU time. Linux only.", (field(utime)+field(stime))/ticksPerSecond)
			out.Gauge("process_resident_memory_bytes", "Resident memory. Linux only.", field(rss)*float64(os.Getpagesize()))
		}
	}
	if descriptors, err := os.ReadDir("/proc/self/fd"); err == nil {
		out.Gauge("process_open_fds", "Open file descriptors. Linux only.", float64(len(descriptors)))
	}
	_, err := out.WriteTo(w)
	return err
}
