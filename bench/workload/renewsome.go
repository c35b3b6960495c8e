package workload

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/tenure/bench/cluster"
	"example.com/tenure/bench/contender"
	"example.com/tenure/holder"
)

// etcdSharedLease attaches all keys of a holder to one lease, as most etcd users do. The
// keys then expire together.
const etcdSharedLease = "etcd-shared-lease"

// renewSome measures the CPU time that three servers and 100 holders need to keep 100,000
// keys alive, with a TTL of 10 s. etcd gets streamed keep-alives. The systems run one
// after the other, so that an overloaded one cannot starve the others. A second measurement
// replaces 1% of the keys in each renewal period.
func (b *Bench) renewSome(ctx context.Context) error {
	for _, system := range b.only(contender.Tenure, etcdSharedLease, contender.Etcd) {
		if err := b.renewSomeOn(ctx, system); err != nil {
			return fmt.Errorf("renewals of %s: %w", system, err)
		}
	}
	return nil
}

func (b *Bench) renewSomeOn(ctx context.Context, system string) error {
	c, err := b.start(ctx, kindOf(system))
	if err != nil {
		return err
	}
	defer c.Close()
	k := keeper{system: system, home: c, stop: func() {}}
	defer func() { k.stop() }()
	if err := k.begin(ctx, b); err != nil {
		return err
	}
	time.Sleep(renewTTL)
	if err := b.profile(c, "renew-100k-"+system); err != nil {
		return err
	}
	if err := b.measureCores(c, "renew/100k", system); err != nil {
		return err
	}
	if k.replace != nil {
		stop := churn(ctx, b.Holders, b.Leases, k.replace)
		err := b.measureCores(c, "renew/100k/changing", system)
		if err := errors.Join(err, stop()); err != nil {
			return err
		}
	}
	b.Results.Add("renew/100k/lost", system, "leases lost", float64(k.lost()))
	return nil
}

// measureCores records the CPU time of the servers, of this process's holders, and of both.
func (b *Bench) measureCores(c *cluster.Cluster, name, system string) error {
	for range b.Rounds {
		began := time.Now()
		before, errBefore := c.CPU()
		own := cluster.ProcessorTime()
		time.Sleep(b.Window)
		own = cluster.ProcessorTime() - own
		after, errAfter := c.CPU()
		if err := errors.Join(errBefore, errAfter); err != nil {
			return err
		}
		cores := (after - before).Seconds() / time.Since(began).Seconds()
		b.Results.Add(name, system, "cores", cores)
		holders := own.Seconds() / time.Since(began).Seconds()
		b.Results.Add(name+"/holders", system, "cores", holders)
		b.Results.Add(name+"/total", system, "cores", cores+holders)
		b.logf("%s: the servers of %s use %.3f cores, and its holders %.3f", name, system, cores, holders)
	}
	return nil
}

// A keeper keeps the leases of one system.
type keeper struct {
	system string
	home   *cluster.Cluster
	stop   func()
	lost   func() int // is called once, at the end

	replace replacer // nil for etcd with a lease per key
}

func (k *keeper) begin(ctx context.Context, b *Bench) error {
	if k.system != contender.Tenure {
		return k.beginEtcd(ctx, b)
	}
	w, err := hire(ctx, k.home, holder.Config{}, b.Holders, b.Leases)
	if err != nil {
		return err
	}
	stop, used := make(chan struct{}), make(chan tally, 1)
	go func() { used <- w.use(stop) }()
	k.stop = w.dismiss
	k.replace = w.replace
	k.lost = func() int {
		close(stop)
		t := <-used
		b.Results.Add("renew/100k/gate-checks", k.system, "cores", t.checks)
		return t.lost + t.fenced
	}
	return nil
}

// beginEtcd has clients, as many as there are holders, keep leases alive, each
// from when it was granted. It goes first and takes its time, or granting would
// starve the keep-alives, and half of the leases would be gone.
func (k *keeper) beginEtcd(ctx context.Context, b *Bench) error {
	ctx, cancel := context.WithCancel(ctx)
	var clients []*clientv3.Client
	var shared []clientv3.LeaseID // of each client
	var wg sync.WaitGroup
	var ended atomic.Int64
	k.lost = func() int { return int(ended.Load()) }
	k.stop = func() {
		cancel()
		for _, c := range clients {
			_ = c.Close()
		}
		wg.Wait()
	}
	for i := range b.Holders {
		client, err := contender.DialEtcd(k.home.Addrs)
		if err != nil {
			return err
		}
		clients = append(clients, client)
		from, to := b.Leases*i/b.Holders, b.Leases*(i+1)/b.Holders
		var ids []clientv3.LeaseID
		if k.system == etcdSharedLease {
			ids, err = grantShared(ctx, client, from, to)
			shared = append(shared, ids...)
		} else {
			ids, err = grantMany(ctx, client, to-from, calmWorkers, int64(renewTTL/time.Second), false)
		}
		if err != nil {
			return err
		}
		for _, id := range ids {
			alive, err := client.KeepAlive(ctx, id)
			if err != nil {
				return err
			}
			wg.Go(func() {
				for range alive {
				}
				if !errors.Is(ctx.Err(), context.Canceled) {
					ended.Add(int64((to - from) / len(ids)))
				}
			})
		}
	}
	if k.system == etcdSharedLease {
		k.replace = func(ctx context.Context, holder int, changes []change) error {
			return replaceShared(ctx, clients[holder], shared[holder], changes)
		}
	}
	return nil
}

// grantShared grants one lease and attaches a range of keys to it.
func grantShared(ctx context.Context, client *clientv3.Client, from, to int) ([]clientv3.LeaseID, error) {
	const keysPerTransaction = 100
	lease, err := client.Grant(ctx, int64(renewTTL/time.Second))
	if err != nil {
		return nil, err
	}
	for ; from < to && err == nil; from += keysPerTransaction {
		var puts []clientv3.Op
		for i := from; i < min(from+keysPerTransaction, to); i++ {
			puts = append(puts, clientv3.OpPut(leaseKey(i), "", clientv3.WithLease(lease.ID)))
		}
		_, err = client.Txn(ctx).Then(puts...).Commit()
	}
	return []clientv3.LeaseID{lease.ID}, err
}
