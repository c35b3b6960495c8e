package migrate

import (
	"slices"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"example.com/tenure/fsm"
	"example.com/tenure/node/internal/storage"
)

// A finalizingLog raises its directory to format 3 before it stores the first entry
// that release 5a35312 cannot read. That release then refuses the format. It would
// otherwise report the entry as damage and advise emptying the directory.
type finalizingLog struct {
	raft.LogStore
	dir    string
	raised atomic.Bool
}

func (l *finalizingLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

func (l *finalizingLog) StoreLogs(entries []*raft.Log) error {
	if !l.raised.Load() && slices.ContainsFunc(entries, newerThanFirstVersion) {
		// Only a message depends on this, so a failure is retried with the next write.
		l.raised.Store(storage.RaiseFormat(l.dir) == nil)
	}
	return l.LogStore.StoreLogs(entries)
}

func newerThanFirstVersion(entry *raft.Log) bool {
	return entry.Type == raft.LogCommand && len(entry.Data) > 0 && entry.Data[0] > fsm.FirstVersion
}
