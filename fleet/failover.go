package fleet

import (
	"context"
	"errors"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

const (
	// maxQueueing is how many orphans a replica queues for one by one. Each costs
	// goroutines here and a waiter at the leader, so the rest are polled in batches.
	maxQueueing = 1024
	// claimBatch is the size of such a batch.
	claimBatch = 4096
	// claimPause is the least time between two polls.
	claimPause = 50 * time.Millisecond
)

// takeOrphans takes over the tenants that nobody serves and that fall to this replica,
// and looks after those that it has.
func (f *Fleet[T]) takeOrphans() {
	tick := time.NewTicker(f.cfg.TTL / tendings)
	defer tick.Stop()
	for {
		select {
		case <-f.woken:
			task.Sleep(f.life, collect)
		case <-tick.C:
		case <-f.life.Done():
			return
		}
		start := time.Now()
		f.mu.Lock()
		f.leaveQueues()
		f.takeAll(f.table.OrphansFor(f.me, time.Now()))
		f.mu.Unlock()
		task.Sleep(f.life, restPerTending*time.Since(start)) // sharing many out takes its time on every replica
	}
}

// A claim is an orphan whose lease is polled.
type claim struct {
	tenant string
	taking *taking
	due    time.Time // when its lease may have expired
}

// takeAll starts to take orphans. The caller holds the lock.
func (f *Fleet[T]) takeAll(orphans []*state.Tenant) {
	var claims []claim
	for _, t := range orphans {
		if len(f.taking) < maxQueueing {
			f.take(t.Name, false)
		} else if f.canTake(t.Name) {
			f.taking[t.Name] = &taking{epoch: t.Epoch, cancel: func() {}}
			claims = append(claims, claim{tenant: t.Name, taking: f.taking[t.Name]})
		}
	}
	if len(claims) > 0 {
		f.work.Go(func() { f.pollClaims(claims) })
	}
}

// pollClaims acquires and opens each tenant once its lease is free.
func (f *Fleet[T]) pollClaims(claims []claim) {
	ctx, cancel := context.WithTimeout(f.life, f.cfg.moveTime())
	defer cancel()
	for ; len(claims) > 0; task.Sleep(ctx, claimPause) {
		var due, dropped []claim
		now := time.Now()
		f.mu.Lock()
		claims = slices.DeleteFunc(claims, func(c claim) bool {
			switch {
			case c.taking.vain || ctx.Err() != nil:
				dropped = append(dropped, c)
			case !now.Before(c.due) || f.table.Tenant(c.tenant).Owner == nil:
				due = append(due, c)
			default:
				return false
			}
			return true
		})
		f.mu.Unlock()
		for _, c := range dropped {
			f.finish(c.tenant, c.taking, nil)
		}
		for batch := range slices.Chunk(due, claimBatch) {
			claims = append(claims, f.acquireClaims(ctx, batch)...)
		}
	}
}

// acquireClaims tries once, and returns the claims whose leases are still held.
func (f *Fleet[T]) acquireClaims(ctx context.Context, claims []claim) (left []claim) {
	keys := make([]string, len(claims))
	for i, c := range claims {
		keys[i] = f.keys.Tenant(c.tenant)
	}
	for i, r := range f.holder.AcquireMany(ctx, keys, f.leaseOptions()) {
		var held *tenure.HeldError
		switch c := claims[i]; {
		case r.Err == nil:
			f.openers.Go(func() { f.finish(c.tenant, c.taking, f.open(c.tenant, r.Lease)) })
		case errors.As(r.Err, &held):
			c.due = time.Now().Add(held.Remaining)
			left = append(left, c)
		default:
			f.finish(c.tenant, c.taking, r.Err)
		}
	}
	return left
}
