package port

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// An idle Raft leader repeats its commit index to each follower at random instants, and each
// repetition wakes both processes. The transport holds a repetition until the next multiple of
// RepeatEvery, so there are fewer of them, and all followers share one wakeup of the leader.

// A notice is a request without entries, which says that the log is committed up to its last entry.
type notice struct{ term, index uint64 }

func noticeOf(req *raft.AppendEntriesRequest) (n notice, ok bool) {
	return notice{req.Term, req.PrevLogEntry}, len(req.Entries) == 0 && req.LeaderCommitIndex == req.PrevLogEntry
}

// An acceptedNotice is the last notice that a follower has accepted.
type acceptedNotice struct {
	notice
	sent time.Time
}

// logEnd follows the end of this node's log. It is safe for concurrent use.
type logEnd struct {
	mu    sync.Mutex
	index uint64
	moved chan struct{} // nil unless a repetition has waited since the last entry
}

// watch returns a channel that the next entry closes, or nil if the log does not end at index.
func (e *logEnd) watch(index uint64) <-chan struct{} {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.index != index {
		return nil
	}
	if e.moved == nil {
		e.moved = make(chan struct{})
	}
	return e.moved
}

// Appended reports the new end of this node's log, so that no entry waits behind a repetition.
func (t *Transport) Appended(index uint64) {
	e := &t.logEnd
	e.mu.Lock()
	defer e.mu.Unlock()
	e.index = index
	if e.moved != nil {
		close(e.moved)
		e.moved = nil
	}
}

// holdRepetition delays a request that the follower has just accepted. It reports whether the
// request has become obsolete meanwhile. Any other request returns immediately.
func (t *Transport) holdRepetition(id raft.ServerID, req *raft.AppendEntriesRequest) (obsolete bool) {
	stored, _ := t.notices.Load(id)
	last, _ := stored.(acceptedNotice)
	n, ok := noticeOf(req)
	if !ok || n != last.notice {
		return false
	}
	every := t.config.RepeatEvery
	wait := every - last.sent.Sub(last.sent.Truncate(every)) - time.Since(last.sent)
	moved := t.logEnd.watch(n.index)
	if wait <= 0 || moved == nil {
		return false
	}
	t.quiet.extend(id, wait+t.config.QuietFor/4) // a heartbeat follows only if the response is late
	select {
	case <-time.After(wait):
		// A leader that has ended or gone silent meanwhile must not delay the election.
		return !t.config.Needs(id, req.Term) || t.config.Silenced() || t.config.Resigned(req.Term)
	case <-moved:
	case <-t.stop:
	}
	return true
}
