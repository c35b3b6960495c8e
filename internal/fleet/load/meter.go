// Package load measures a replica's requests and failures in bounded memory, and encodes
// them as reports that fit into keys.
//
// A replica holds each report as a one-off key, so the status page, the CLI and the other
// replicas all read the same data. An idle and healthy replica holds none.
package load

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// Interval is the period of one [Sample].
	Interval = 15 * time.Second
	// Samples is the length of a replica's series.
	Samples = 20
	// Recent is the number of intervals that current figures cover: one minute.
	Recent = 4
)

// A Sample summarizes the requests that ended in one interval. Its latencies are
// accurate to 10%.
type Sample struct {
	Requests, Errors uint64
	Median, P99      time.Duration
}

// A Tenant is one tenant's share of the requests. The figures are lower bounds if more
// than 512 tenants were active.
type Tenant struct {
	Name     string `json:"t"`
	Requests uint64 `json:"n"`
	Errors   uint64 `json:"e,omitempty"`
	Micros   uint64 `json:"us,omitempty"` // the sum of the requests' durations
}

// Mean returns the mean duration of the tenant's requests.
func (t Tenant) Mean() time.Duration {
	return time.Duration(t.Micros/max(t.Requests, 1)) * time.Microsecond
}

// work ranks tenants. A request counts as 1 ms plus its duration, so that both a hot
// tenant and a slow one come first.
func (t Tenant) work() uint64 { return 1000*t.Requests + t.Micros }

// ByWork orders tenants, the busiest first.
func ByWork(a, b Tenant) int {
	return cmp.Or(cmp.Compare(b.work(), a.work()), cmp.Compare(a.Name, b.Name))
}

func (t *Tenant) add(other Tenant) {
	t.Requests, t.Errors, t.Micros = t.Requests+other.Requests, t.Errors+other.Errors, t.Micros+other.Micros
}

// A Meter measures the requests of one replica. The zero value is ready for concurrent use.
type Meter struct {
	mu        sync.Mutex
	current   Sample
	latencies [buckets]uint64
	tenants   sketch

	series []Sample         // oldest first
	recent [Recent][]Tenant // the busiest of each interval, newest first
}

// Record counts a request that has ended. A negative duration is not measured, as for a stream.
func (m *Meter) Record(tenant string, took time.Duration, failed bool) {
	one, bucket := Tenant{Name: tenant, Requests: 1, Micros: uint64(max(took.Microseconds(), 0))}, bucketOf(took)
	if failed {
		one.Errors = 1
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.current.Requests++
	m.current.Errors += one.Errors
	if took >= 0 {
		m.latencies[bucket]++
	}
	m.tenants.add(one)
}

// Rotate ends the current interval. It returns the series without its idle start, and the
// busiest tenants of the recent intervals.
func (m *Meter) Rotate() (series []Sample, busiest []Tenant) {
	const keptPerInterval = 64
	m.mu.Lock()
	defer m.mu.Unlock()
	m.current.Median, m.current.P99 = m.quantile(0.5), m.quantile(0.99)
	m.series = append(m.series, m.current)
	for len(m.series) > Samples || len(m.series) > 0 && m.series[0].Requests == 0 {
		m.series = m.series[1:]
	}
	copy(m.recent[1:], m.recent[:])
	m.recent[0] = m.tenants.top(keptPerInterval)
	m.current, m.latencies, m.tenants = Sample{}, [buckets]uint64{}, sketch{}

	sums := make(map[string]Tenant)
	for _, t := range slices.Concat(m.recent[:]...) {
		t.add(sums[t.Name])
		sums[t.Name] = t
	}
	return slices.Clone(m.series), slices.SortedFunc(maps.Values(sums), ByWork)
}

func (m *Meter) quantile(q float64) time.Duration {
	var total, seen uint64
	for _, count := range m.latencies {
		total += count
	}
	for bucket, count := range m.latencies {
		if seen += count; count > 0 && float64(seen) >= q*float64(total) {
			return durationOf(bucket)
		}
	}
	return 0
}

// Each doubling of a latency spans four buckets, from 1 µs to an hour. Bucket 0 means none.
const buckets = 128

func bucketOf(d time.Duration) int {
	return min(1+int(4*math.Log2(max(float64(d)/1e3, 1))+0.5), buckets-1)
}

func durationOf(bucket int) time.Duration {
	if bucket == 0 {
		return 0
	}
	return time.Duration(1e3 * math.Exp2(float64(bucket-1)/4))
}

// A sketch finds the tenants with the most work (a weighted Misra-Gries summary). It
// never loses one that has more than 2/sketchSize of the total.
type sketch struct {
	index   map[string]int
	entries []entry
}

type entry struct {
	Tenant
	discount uint64 // of its work, for the tenants that were evicted since it entered
}

func (e entry) score() uint64 { return e.work() - e.discount }

const sketchSize = 512

func (s *sketch) add(t Tenant) {
	if i, ok := s.index[t.Name]; ok {
		s.entries[i].add(t)
		return
	}
	if s.index == nil {
		s.index = make(map[string]int)
	}
	if len(s.entries) == sketchSize {
		s.evictHalf()
	}
	t.Name = strings.Clone(t.Name) // it may be part of a long URL
	s.index[t.Name] = len(s.entries)
	s.entries = append(s.entries, entry{Tenant: t})
}

func (s *sketch) evictHalf() {
	slices.SortFunc(s.entries, func(a, b entry) int { return cmp.Compare(b.score(), a.score()) })
	median := s.entries[sketchSize/2].score()
	s.entries = s.entries[:sketchSize/2]
	clear(s.index)
	for i := range s.entries {
		s.entries[i].discount += median
		s.index[s.entries[i].Name] = i
	}
}

func (s *sketch) top(n int) []Tenant {
	tenants := make([]Tenant, len(s.entries))
	for i, e := range s.entries {
		tenants[i] = e.Tenant
	}
	slices.SortFunc(tenants, ByWork)
	return slices.Clone(tenants[:min(n, len(tenants))])
}

// Sum combines samples. The median is the mean of the medians, weighted by requests, and
// the 99th percentile is the highest.
func Sum(samples ...Sample) (sum Sample) {
	var weighted float64
	for _, s := range samples {
		sum.Requests, sum.Errors, sum.P99 = sum.Requests+s.Requests, sum.Errors+s.Errors, max(sum.P99, s.P99)
		weighted += float64(s.Median) * float64(s.Requests)
	}
	sum.Median = time.Duration(weighted / float64(max(sum.Requests, 1)))
	return sum
}

// LastMinute combines the recent samples of a series.
func LastMinute(series []Sample) Sample { return Sum(series[max(len(series)-Recent, 0):]...) }
