package quota

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"testing"

	"example.com/tenure/internal/memory"
)

const hardLimit = 256 << 20

func setCollector(t *testing.T, gogc int, soft int64) {
	oldPercent := debug.SetGCPercent(gogc)
	oldLimit := debug.SetMemoryLimit(soft)
	t.Cleanup(func() {
		debug.SetGCPercent(oldPercent)
		debug.SetMemoryLimit(oldLimit)
	})
}

func TestFullQuotaFitsAtAnyGOGC(t *testing.T) {
	setCollector(t, 100, memory.Unlimited)
	want := within(hardLimit)
	records := make([]byte, want.Bytes)
	for _, gogc := range []int{50, 100, 300, 10_000, -1} {
		setCollector(t, gogc, memory.Unlimited)
		if first, second := within(hardLimit), within(hardLimit); first != want || second != want {
			t.Errorf("GOGC %d: two nodes have the quotas %v and %v, want %v", gogc, first, second, want)
		}
		runtime.GC()
		goal := []metrics.Sample{{Name: "/gc/heap/goal:bytes"}}
		metrics.Read(goal)
		if got := goal[0].Value.Uint64(); got > hardLimit {
			t.Errorf("GOGC %d: the heap may grow to %d bytes, and the limit is %d", gogc, got, hardLimit)
		}
	}
	runtime.KeepAlive(records)
}

func TestSufficientSoftLimitStays(t *testing.T) {
	for gogc, soft := range map[int]int64{100: memory.Unlimited, 300: hardLimit - 1} {
		setCollector(t, gogc, soft)
		within(hardLimit)
		if got := debug.SetMemoryLimit(-1); got != soft {
			t.Errorf("GOGC %d: the soft limit has changed from %d to %d", gogc, soft, got)
		}
	}
}
