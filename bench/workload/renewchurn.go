package workload

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A change replaces one of a holder's keys with a new one.
type change struct {
	place    int // among all keys; each holder has an equal, consecutive share of the places
	from, to string
}

// A replacer applies one holder's changes.
type replacer func(ctx context.Context, holder int, changes []change) error

// churn has each holder replace a random 1% of its keys once per renewal period, until stop is
// called. The holders take turns.
func churn(ctx context.Context, holders, leases int, replace replacer) (stop func() error) {
	const period = renewTTL / 3
	share := leases / holders
	stopped := make(chan struct{})
	errs := make([]error, holders)
	var running sync.WaitGroup
	for holder := range holders {
		running.Go(func() {
			generations := make([]int, share)
			next := time.Now().Add(period * time.Duration(holder) / time.Duration(holders))
			for errs[holder] == nil {
				select {
				case <-stopped:
					return
				case <-time.After(time.Until(next)):
				}
				next = next.Add(period)
				var changes []change
				for _, i := range rand.Perm(share)[:max(share/100, 1)] {
					place := holder*share + i
					old := place + generations[i]*leases
					changes = append(changes, change{place: place, from: leaseKey(old), to: leaseKey(old + leases)})
					generations[i]++
				}
				errs[holder] = replace(ctx, holder, changes)
			}
		})
	}
	return func() error {
		close(stopped)
		running.Wait()
		return errors.Join(errs...)
	}
}

// replace acquires the new keys in one call, and then releases the old leases concurrently.
func (w *crew) replace(ctx context.Context, holder int, changes []change) error {
	var keys []string
	for _, c := range changes {
		keys = append(keys, c.to)
	}
	errs := make([]error, len(changes))
	var releases sync.WaitGroup
	for i, acquired := range w.holders[holder].AcquireMany(ctx, keys) {
		if acquired.Err != nil {
			errs[i] = acquired.Err
			continue
		}
		w.changing.Lock()
		old := w.leases[changes[i].place]
		w.leases[changes[i].place] = acquired.Lease
		w.changing.Unlock()
		releases.Go(func() { errs[i] = old.Release(ctx) })
	}
	releases.Wait()
	return errors.Join(errs...)
}

// replaceShared deletes the old keys and attaches the new ones to the lease, in one transaction.
func replaceShared(ctx context.Context, client *clientv3.Client, lease clientv3.LeaseID, changes []change) error {
	var ops []clientv3.Op
	for _, c := range changes {
		ops = append(ops, clientv3.OpDelete(c.from), clientv3.OpPut(c.to, "", clientv3.WithLease(lease)))
	}
	_, err := client.Txn(ctx).Then(ops...).Commit()
	return err
}
