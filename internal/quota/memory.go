package quota

import (
	"runtime/debug"
	"runtime/metrics"
	"sync/atomic"

	"example.com/tenure/internal/memory"
)

// New returns a quota of maxKeys keys. For 0 it derives the quota from the memory
// limits of this process, and for a negative number there is none. To make a derived
// quota hold, it may set the runtime's soft memory limit.
func New(maxKeys int) Quota {
	if maxKeys != 0 {
		return Quota{Keys: max(maxKeys, 0)}
	}
	return within(memory.HardLimit())
}

// overhead is the memory that a busy node needs apart from its records.
const overhead = 96 << 20

// ownSoftLimit is the soft limit that this package has set. Unlike the user's GOMEMLIMIT,
// it does not raise the quota of the process's next node.
var ownSoftLimit atomic.Int64

// within derives a quota from the limit at which the process is killed. By default, the heap
// grows to over twice the live data between collections, unless GOMEMLIMIT makes the collector
// run earlier.
func within(hard int64) Quota {
	if hard == memory.Unlimited {
		return Quota{}
	}
	usable := hard - min(overhead, hard/2)
	if soft := debug.SetMemoryLimit(-1); soft < hard && soft != ownSoftLimit.Load() {
		return Quota{Bytes: usable / 100 * 70}
	}
	// A smaller quota would not be enough, because with a high GOGC the garbage of
	// renewals alone fills the memory.
	if collectsLate() {
		soft := hard - hard/10
		ownSoftLimit.Store(soft)
		debug.SetMemoryLimit(soft)
	}
	return Quota{Bytes: usable / 100 * 45}
}

// collectsLate reports whether GOGC is above 100, or off, which reads as the largest number.
func collectsLate() bool {
	gogc := []metrics.Sample{{Name: "/gc/gogc:percent"}}
	metrics.Read(gogc)
	return gogc[0].Value.Uint64() > 100
}
