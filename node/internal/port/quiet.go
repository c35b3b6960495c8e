package port

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// quietPeers holds back the heartbeats to followers that have just accepted another request.
// An idle Raft leader repeats its commit index as often as it sends heartbeats, and both ends
// count either request as contact. It is safe for concurrent use.
type quietPeers struct {
	mu      sync.Mutex
	periods map[raft.ServerID]quietPeriod
}

type quietPeriod struct {
	timer *time.Timer
	over  chan struct{}
}

// extend holds back a follower's heartbeats for d from now.
func (q *quietPeers) extend(id raft.ServerID, d time.Duration) {
	if d <= 0 {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if period, ok := q.periods[id]; ok {
		period.timer.Reset(d) // if it has just fired, a heartbeat is sent early
		return
	}
	if q.periods == nil {
		q.periods = make(map[raft.ServerID]quietPeriod)
	}
	q.periods[id] = quietPeriod{timer: time.AfterFunc(d, func() { q.end(id) }), over: make(chan struct{})}
}

func (q *quietPeers) end(id raft.ServerID) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if period, ok := q.periods[id]; ok {
		close(period.over)
		delete(q.periods, id)
	}
}

// await blocks until the follower needs a heartbeat, and reports whether it waited.
func (q *quietPeers) await(id raft.ServerID, stop <-chan struct{}) (waited bool) {
	q.mu.Lock()
	period, ok := q.periods[id]
	q.mu.Unlock()
	if ok {
		select {
		case <-period.over:
		case <-stop:
		}
	}
	return ok
}
