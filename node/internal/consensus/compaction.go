package consensus

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/node/internal/lifetime"
)

// renewSnapshotTime limits how long renewSnapshot waits for its log entry to commit.
const renewSnapshotTime = 30 * time.Second

// renewSnapshot requests a snapshot with a higher index than the latest one. A follower of 0.12.0
// or earlier needs that if it already has the latest snapshot, but shares no log entry with this
// leader. The call does not block, and does nothing while an earlier call is still making its request.
func (rf *Raft) renewSnapshot() {
	if !rf.renewing.CompareAndSwap(false, true) {
		return
	}
	started := rf.life.Go(func() {
		defer rf.renewing.Store(false)
		ctx, cancel := context.WithTimeout(rf.life.Context(), renewSnapshotTime)
		defer cancel()
		_, err := rf.ReadIndex(ctx) // This commits an entry, so that the snapshot has a higher index.
		if err == nil {
			// The future is ignored, because Raft never resolves it if the disk fails.
			rf.instance.Load().Snapshot()
		}
		rf.log.Info("requested a newer snapshot because a follower already has the latest one", "error", err)
	})
	if !started {
		rf.renewing.Store(false)
	}
}

// Raft limits its log by the number of entries, but an entry can have from 50 bytes to 128 KiB. The
// node therefore measures the average entry, and converts a limit in bytes to a number of entries.
// Raft takes a snapshot when the log has grown by logBytes, or by a quarter of the snapshot's size
// if that is more. It keeps half as many entries for followers that lag.
const (
	logBytes       = 16 << 20
	logShare       = 16 // bytes per record: about a quarter of its size in a snapshot
	logSizeEvery   = time.Second
	minThreshold   = 2 * minTrailingLogs
	entriesToJudge = 16 // the smallest sample for the average entry size
)

// logLimits returns Raft's SnapshotThreshold and TrailingLogs for entries whose average size is
// entryBytes. The threshold never exceeds most.
func logLimits(entryBytes, records int, most uint64) (threshold, trailing uint64) {
	budget := max(logBytes, logShare*records)
	threshold = min(most, max(uint64(budget/max(entryBytes, 1)), minThreshold))
	return threshold, max(minTrailingLogs, threshold/2)
}

// boundLog adapts the limits of Raft's log to the size of recent entries, until the node stops.
func (rf *Raft) boundLog(r *raft.Raft) {
	judged := rf.guard.WriteStats()
	for rf.life.Running() {
		rf.life.Pause(lifetime.OnGrid(logSizeEvery))
		now := rf.guard.WriteStats()
		if now.Entries-judged.Entries < entriesToJudge {
			continue
		}
		records, _ := rf.machine.Len()
		average := (now.Bytes - judged.Bytes) / (now.Entries - judged.Entries)
		judged = now
		rf.pacer.reloadRaft(r, func(c *raft.ReloadableConfig) {
			c.SnapshotThreshold, c.TrailingLogs = logLimits(int(average), records, rf.cfg.SnapshotThreshold)
		})
	}
}
