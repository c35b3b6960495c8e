package fleet

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// An impact is what a deployment has cost the clients behind a load balancer.
type impact struct {
	stopped int // replicas

	mu               sync.Mutex
	requests, failed int
	longest          time.Duration // for which a key acknowledged no write
}

func (i *impact) add(pause time.Duration, err error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.requests++
	if err != nil {
		i.failed++
	}
	i.longest = max(i.longest, pause)
}

func (i *impact) String() string {
	if i.requests == 0 {
		return fmt.Sprintf("%d replicas stopped", i.stopped)
	}
	return fmt.Sprintf("%d replicas stopped, %d of %d requests failed, longest pause %.2fs", i.stopped, i.failed, i.requests, i.longest.Seconds())
}

// balance returns a write for one client per key, which chooses its own replica. A client starts at
// first, and moves on when a request fails or its replica gets SIGTERM. Its requests count from its
// first success, so a service that does not forward has no failures while its owners stay.
func (q *requests) balance(first Replica, total *impact) request {
	type client struct {
		at           int
		acknowledged time.Time
	}
	replicas := q.fleet.replicas
	clients := make(map[string]*client)
	for _, key := range q.cfg.Keys {
		clients[key] = &client{at: slices.Index(names(replicas), first.Name)}
	}
	return func(ctx context.Context, _ Replica, key string) (Ack, error) {
		c := clients[key]
		for try := 0; try < len(replicas) && q.fleet.member(replicas[c.at]).stage.Load() != serving; try++ {
			c.at = (c.at + 1) % len(replicas)
		}
		ack, err := q.put(ctx, "balanced", replicas[c.at], key)
		if !c.acknowledged.IsZero() && ctx.Err() == nil {
			total.add(time.Since(c.acknowledged), err)
		}
		if err == nil {
			c.acknowledged = time.Now()
		} else {
			c.at = (c.at + 1) % len(replicas)
		}
		return ack, err
	}
}
