package consensus

import (
	"sync"
	"time"

	"example.com/tenure/node/internal/port"
)

// A mark is a commit index that a leader has reported, with the time at which the report arrived.
type mark struct {
	at     time.Duration
	commit uint64
}

// freshness tracks how far this node's state may lag behind the leader's.
type freshness struct {
	mu sync.Mutex
	// next is the mark that the node is waiting to apply, and last is the newest mark. They differ on a
	// busy node, which receives further marks before it has applied next.
	next, last mark
	heard      bool // heard is true while next has not been applied.
	doubted    int  // doubted counts the marks that hear has ignored since last.
	// upTo is the time of the newest mark that was applied.
	upTo    time.Duration
	reached bool
	// followed is the latest value of upTo that the node has reached as a follower. Since the time
	// steady, followed has advanced in steps of at most mostLate.
	followed, steady time.Duration
}

// mostLate is the longest delay with which a follower may receive grants. After a longer delay, the
// follower asks its peers how long they have known those grants.
const mostLate = time.Second

// mostWaiting is the number of a leader's requests that can be queued for a partitioned or frozen
// node: one on each open connection. Their commit indexes are outdated when the node reads them.
const mostWaiting = port.MaxPool

// hear records a commit index that a leader has reported. applied is this node's applied index.
// After a silence, hear ignores the first mostWaiting reports, because they may be outdated.
func (f *freshness) hear(now time.Duration, commit, applied uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.settle(applied)
	if f.reached && now-f.last.at > mostLate && f.doubted < mostWaiting {
		f.doubted++
		return
	}
	f.doubted = 0
	f.last = mark{now, commit}
	if !f.heard {
		f.next, f.heard = f.last, true
	}
}

func (f *freshness) settle(applied uint64) {
	for f.heard && applied >= f.next.commit {
		f.upTo, f.reached = f.next.at, true
		if f.next.at-f.followed > mostLate {
			f.steady = f.next.at
		}
		f.followed = f.next.at
		f.heard, f.next = f.next != f.last, f.last
	}
}

// steadySince returns the time since which this node has received every grant within mostLate.
func (f *freshness) steadySince(applied uint64) time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.settle(applied)
	return f.steady
}

// led records that this node was the leader, and so had the current state, until the given time.
func (f *freshness) led(until time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.upTo, f.reached, f.heard = until, true, false
}

// age returns how old the state may be. The result is negative if the node has never caught up.
func (f *freshness) age(now time.Duration, applied uint64) time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.settle(applied)
	if !f.reached {
		return -1
	}
	return now - f.upTo
}

// heard is the transport's callback for a commit index that a leader has sent.
func (rf *Raft) heard(term, commit uint64) {
	r := rf.instance.Load()
	if r == nil || term < r.CurrentTerm() {
		return // Raft has not started yet, or the sender is a deposed leader.
	}
	rf.leaderWorks(term)
	rf.fresh.hear(rf.cfg.Clock.Now(), commit, rf.machine.Applied())
}

// Age returns how old this node's state may be. The result is negative if the node has not caught
// up since it was opened.
func (rf *Raft) Age() time.Duration {
	if s := rf.sequencer.Load(); s != nil && s.Established() {
		return 0
	}
	return rf.fresh.age(rf.cfg.Clock.Now(), rf.machine.Applied())
}

// SteadySince returns the time since which this node has seen every grant promptly.
func (rf *Raft) SteadySince() time.Duration {
	return max(rf.machine.Since(), rf.fresh.steadySince(rf.machine.Applied()))
}

// JustCaughtUp reports whether this node may have seen grants late a moment ago.
func (rf *Raft) JustCaughtUp() bool { return rf.cfg.Clock.Now()-rf.SteadySince() < mostLate }

// Silence returns the time since this node's last contact with any leader. The result is 0 on the
// leader, and negative if there has been no contact.
func (rf *Raft) Silence() time.Duration {
	if rf.sequencer.Load() != nil {
		return 0
	}
	r := rf.instance.Load()
	if r == nil || r.LastContact().IsZero() {
		return -1
	}
	return time.Since(r.LastContact())
}
