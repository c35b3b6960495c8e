package fleet

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/jepsen-lite/nemesis"
)

// calmGap is the time between a client's reads of a key that some replica serves.
const calmGap = 400 * time.Millisecond

// readEverywhere reads the keys from every replica until ctx is cancelled. The reads of a key
// become frequent while no replica serves it, so that one reaches a new owner in its first moments.
// So do the reads from a replica that has just started.
func (q *requests) readEverywhere(ctx context.Context, m *aimer, keys []string, replicas []Replica) {
	if !q.lists {
		return
	}
	var clients sync.WaitGroup
	for _, key := range keys {
		served := new(atomic.Int64)
		for _, r := range replicas {
			clients.Go(func() { q.keepReading(ctx, m, r, key, served) })
		}
	}
	clients.Wait()
}

// suspendReaders stops further reads until resume is called.
func (m *aimer) suspendReaders() (resume func()) {
	m.suspensions.Add(1)
	return func() { m.suspensions.Add(-1) }
}

// keepReading is one client. served is the time of the key's last successful read on any replica.
func (q *requests) keepReading(ctx context.Context, m *aimer, r Replica, key string, served *atomic.Int64) {
	var sent time.Duration
	for nemesis.Sleep(ctx, retryWait/2+rand.N(retryWait)) {
		young := q.rec.now()-time.Duration(q.fleet.member(r).launchedAt.Load()) < m.ttl/2
		calm := !young && q.rec.now()-time.Duration(served.Load()) < calmGap
		if m.suspensions.Load() > 0 || calm && q.rec.now()-sent < calmGap {
			continue
		}
		sent = q.rec.now()
		returned := make(chan struct{})
		q.fleet.asking.Go(func() {
			defer close(returned)
			if _, err := q.list(ctx, "reader", r, key); err == nil {
				served.Store(int64(q.rec.now()))
			}
		})
		select {
		case <-returned:
		case <-time.After(m.ttl): // it may have been forwarded to a paused owner
		}
	}
}
