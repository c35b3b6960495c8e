// Package stats counts what one replica of a fleet does, and writes the counts
// as Prometheus metrics. No label names a tenant.
package stats

import (
	"io"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/exposition"
	"example.com/tenure/internal/fleet/load"
)

// Fleet holds a replica's counters. The zero value is ready for concurrent use.
type Fleet struct {
	openTime, moveTime, waitTime                exposition.Histogram
	openFailures, wakes, deletions, forwards    atomic.Uint64
	moves, evictions, refusals, forwardFailures byReason

	requestTime             exposition.Histogram
	requests, requestErrors atomic.Uint64

	Alarms Alarms
}

// Alarms holds the counters of alarms and jobs.
type Alarms struct {
	Time, Delay, JobTime  exposition.Histogram
	Failures, JobFailures atomic.Uint64
}

// Gauges are the values that a replica computes from its current state.
type Gauges struct {
	Open, Unserved, Quarantined, Unreachable int
	Waiting                                  int
	Problems                                 map[load.Kind]int
}

// Request records a request that has ended. A negative duration is not measured.
func (f *Fleet) Request(d time.Duration, failed bool) {
	f.requests.Add(1)
	if failed {
		f.requestErrors.Add(1)
	}
	if d >= 0 {
		f.requestTime.Observe(d)
	}
}

// Opened records a call of Open that took d and returned err.
func (f *Fleet) Opened(d time.Duration, err error) {
	f.openTime.Observe(d)
	if err != nil {
		f.openFailures.Add(1)
	}
}

// Moved records a change of owner that took d.
func (f *Fleet) Moved(reason string, d time.Duration) {
	f.moves.add(reason)
	f.moveTime.Observe(d)
}

// FailedOver records that this replica opened a tenant that had lost its owner.
func (f *Fleet) FailedOver() { f.moves.add("failover") }

// Waited records that a request waited for its tenant.
func (f *Fleet) Waited(d time.Duration) { f.waitTime.Observe(d) }

// Woke records that a request opened a sleeping tenant.
func (f *Fleet) Woke() { f.wakes.Add(1) }

// Evicted records that a tenant was put to sleep: "idle" or "capacity".
func (f *Fleet) Evicted(reason string) { f.evictions.add(reason) }

// Refused records that a request was refused: "busy", "full", "overloaded", "unknown" or "waiting".
func (f *Fleet) Refused(reason string) { f.refusals.add(reason) }

// Deleted records that a tenant was deleted.
func (f *Fleet) Deleted() { f.deletions.Add(1) }

// Forwarded records an attempt to forward a request.
func (f *Fleet) Forwarded() { f.forwards.Add(1) }

// ForwardFailed records why an attempt to forward a request failed.
func (f *Fleet) ForwardFailed(reason string) { f.forwardFailures.add(reason) }

// Write writes the metrics of the named fleet in Prometheus text format.
func (f *Fleet) Write(w io.Writer, name string, g Gauges) error {
	var out exposition.Writer
	out.Gauge("tenure_fleet_tenants_open", "Tenants that are open on this replica. In an on-demand fleet, its awake tenants.", float64(g.Open), "fleet", name)
	out.Gauge("tenure_fleet_tenants_unserved", "Tenants of the whole fleet that no replica serves.", float64(g.Unserved), "fleet", name)
	out.Gauge("tenure_fleet_tenants_quarantined", "Tenants of the whole fleet that are quarantined for crashing replicas.", float64(g.Quarantined), "fleet", name)
	out.Gauge("tenure_fleet_replicas_unreachable", "Replicas of the whole fleet that other replicas cannot reach.", float64(g.Unreachable), "fleet", name)
	for _, kind := range load.Kinds {
		out.Gauge("tenure_fleet_problems", "Problems of the whole fleet that 'tenure fleet' lists, by kind: store, placement, link, clock, open, hung, request, alarm, migration or job. Each replica lists up to six of a kind, but every tenant with a failing job counts.", float64(g.Problems[kind]), "fleet", name, "kind", string(kind))
	}
	out.Counter("tenure_fleet_requests_total", "Requests that this replica ran or refused. A forwarded request counts at the owner.", f.requests.Load(), "fleet", name)
	out.Counter("tenure_fleet_request_errors_total", "Requests that failed through no fault of the client.", f.requestErrors.Load(), "fleet", name)
	out.Histogram("tenure_fleet_request_seconds", "Duration of requests other than streams, including the wait for the tenant.", &f.requestTime, "fleet", name)
	out.Histogram("tenure_fleet_open_seconds", "Duration of calls of Open.", &f.openTime, "fleet", name)
	out.Counter("tenure_fleet_open_failures_total", "Calls of Open that failed.", f.openFailures.Load(), "fleet", name)
	for _, c := range f.moves.counts("affinity", "balance", "cordoned", "failover", "leaving", "no-store", "unreachable", "wrong-clock") {
		out.Counter("tenure_fleet_moves_total", "Tenants that changed owner, by reason. The old owner counts affinity, balance, cordoned, leaving, no-store, unreachable and wrong-clock. The new owner counts failover, except in an on-demand fleet.", c.count, "fleet", name, "reason", c.reason)
	}
	out.Histogram("tenure_fleet_move_seconds", "Duration of planned moves at the old owner.", &f.moveTime, "fleet", name)
	out.Gauge("tenure_fleet_requests_waiting", "Requests that wait on this replica for the next owner of their tenant, in a move or after a crash.", float64(g.Waiting), "fleet", name)
	out.Histogram("tenure_fleet_wait_seconds", "Time that requests waited for a tenant to open or move. Requests that did not wait are not counted.", &f.waitTime, "fleet", name)
	out.Counter("tenure_fleet_forwards_total", "Attempts to forward a request to another replica.", f.forwards.Load(), "fleet", name)
	for _, c := range f.forwardFailures.counts("identity", "interrupted", "moved", "unreachable") {
		out.Counter("tenure_fleet_forward_failures_total", "Failed attempts to forward a request, by reason: moved (normal during a move), unreachable, identity (another process has the address) or interrupted.", c.count, "fleet", name, "reason", c.reason)
	}
	out.Counter("tenure_fleet_wakes_total", "On-demand tenants that a request woke.", f.wakes.Load(), "fleet", name)
	for _, c := range f.evictions.counts("capacity", "idle") {
		out.Counter("tenure_fleet_evictions_total", "On-demand tenants that were put to sleep, by reason: idle or capacity.", c.count, "fleet", name, "reason", c.reason)
	}
	for _, c := range f.refusals.counts("busy", "full", "overloaded", "unknown", "waiting") {
		out.Counter("tenure_fleet_refusals_total", "Requests that were refused, by reason: busy (MaxRunning), full, overloaded (too many tenants wait to open), unknown (no such tenant) or waiting (too many requests wait for a new owner).", c.count, "fleet", name, "reason", c.reason)
	}
	out.Counter("tenure_fleet_deletions_total", "Tenants that this replica deleted.", f.deletions.Load(), "fleet", name)
	out.Histogram("tenure_fleet_alarm_seconds", "Duration of calls of Alarm.", &f.Alarms.Time, "fleet", name)
	out.Histogram("tenure_fleet_alarm_delay_seconds", "Time from when work was due until its call of Alarm. Retries are not counted.", &f.Alarms.Delay, "fleet", name)
	out.Counter("tenure_fleet_alarm_failures_total", "Attempts to run an alarm that failed in the wake, Alarm, NextAlarm or Sync.", f.Alarms.Failures.Load(), "fleet", name)
	out.Histogram("tenure_fleet_job_seconds", "Duration of runs of named jobs.", &f.Alarms.JobTime, "fleet", name)
	out.Counter("tenure_fleet_job_failures_total", "Runs of named jobs that failed.", f.Alarms.JobFailures.Load(), "fleet", name)
	_, err := out.WriteTo(w)
	return err
}

// byReason is a counter with one label.
type byReason struct {
	mu     sync.Mutex
	values map[string]uint64
}

func (b *byReason) add(reason string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.values == nil {
		b.values = make(map[string]uint64)
	}
	b.values[reason]++
}

type reasonCount struct {
	reason string
	count  uint64
}

// counts returns the counts, sorted by reason. It includes the expected reasons
// at zero, because rate() misses the first increase of a new series.
func (b *byReason) counts(expected ...string) []reasonCount {
	b.mu.Lock()
	defer b.mu.Unlock()
	reasons := slices.AppendSeq(expected, maps.Keys(b.values))
	slices.Sort(reasons)
	var counts []reasonCount
	for _, reason := range slices.Compact(reasons) {
		counts = append(counts, reasonCount{reason, b.values[reason]})
	}
	return counts
}
