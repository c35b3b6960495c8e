package durable

import (
	"fmt"
	"io"
	"time"

	"example.com/tenure/internal/exposition"
)

// statusExpiry is how long Status reports the failure of a call that is not repeated.
const statusExpiry = time.Minute

// A Status says how a Store's recent calls went. Its errors can name hosts and paths,
// so show them only to operators.
type Status struct {
	// Err is the error of a kind of backend call that has failed within the last minute
	// and has not succeeded since. Since is when its failures began.
	Err   error
	Since time.Time
	// CheckpointErr is the error of the last checkpoint that failed, and names its key.
	CheckpointErr      error
	CheckpointFailedAt time.Time
}

// Status returns the store's health as this process has seen it. It does no I/O.
func (s *Store) Status() Status {
	var status Status
	stats := &s.backend.stats
	for op, name := range operationNames {
		f := stats.operations[op].outage.Load()
		if f != nil && time.Since(f.last) < statusExpiry && (status.Err == nil || f.first.Before(status.Since)) {
			status.Err, status.Since = fmt.Errorf("durable: %s: %w", name, f.err), f.first
		}
	}
	if f := stats.lastCheckpointFailure.Load(); f != nil {
		status.CheckpointErr, status.CheckpointFailedAt = f.err, f.last
	}
	return status
}

// WriteMetrics writes the store's metrics in Prometheus' text format. To export them,
// register metrics.Collect(store).
func (s *Store) WriteMetrics(w io.Writer) error {
	var out exposition.Writer
	stats := &s.backend.stats
	for op, name := range operationNames {
		out.Histogram("tenure_store_request_seconds", "Duration of each attempt of a backend call. A listing counts until its first name.", &stats.operations[op].latency, "operation", name)
	}
	for op, name := range operationNames {
		out.Counter("tenure_store_errors_total", "Failed attempts of backend calls, including those that a retry made up for.", stats.operations[op].errors.Load(), "operation", name)
	}
	out.Gauge("tenure_store_failing", "1 if a kind of backend call has failed within the last minute and has not succeeded since.", exposition.Flag(s.Status().Err != nil))
	out.Gauge("tenure_store_queued_appends", "Appends that wait for an earlier write of their log.", float64(stats.queued.Load()))
	out.Gauge("tenure_store_backlog_records", "Records since the last checkpoint, in all open logs.", float64(stats.backlog.Load()))
	out.Counter("tenure_store_checkpoints_total", "Checkpoints that succeeded.", stats.checkpoints.Load())
	out.Counter("tenure_store_checkpoint_failures_total", "Checkpoints that failed, except because of a takeover.", stats.checkpointFailures.Load())
	out.Counter("tenure_store_broken_logs_total", "Logs that failed and had to be reopened, except because of a takeover.", stats.broken.Load())
	out.Counter("tenure_store_rollbacks_total", "Times that an open log or a cached state found the store older than it had been.", stats.rollbacks.Load())
	out.Counter("tenure_store_history_written_bytes_total", "Bytes that this process has added to histories, after compression.", stats.historyWritten.Load())
	var swept sweepRecord
	if last := stats.lastSweep.Load(); last != nil {
		swept = *last
	}
	out.Gauge("tenure_store_history_bytes", "Stored size of all histories at the last sweep. Every replica reports the whole store.", float64(swept.HistoryBytes))
	_, err := out.WriteTo(w)
	return err
}
