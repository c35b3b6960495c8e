package workload

import (
	"context"
	"fmt"

	"example.com/tenure/bench/cluster"
	"example.com/tenure/bench/contender"
	"example.com/tenure/bench/internal/laps"
	"example.com/tenure/bench/internal/lockers"
)

// etcdTuned is etcd with a lock that avoids the slow watches of concurrency.Mutex.
const etcdTuned = "etcd-tuned"

// locks measures the locks of three processes that each embed a node or a member of etcd.
func (b *Bench) locks(ctx context.Context) error {
	systems := b.only(contender.Tenure, contender.Etcd, etcdTuned)
	kinds := map[string]string{contender.Tenure: cluster.Embedded, contender.Etcd: cluster.Etcd, etcdTuned: cluster.Etcd}
	clusters := make(map[string]*cluster.Cluster)
	for _, system := range systems {
		c, err := b.start(ctx, kinds[system])
		if err != nil {
			return err
		}
		defer c.Close()
		clusters[system] = c
	}
	var loads []lockers.Load
	for i, workers := range append(b.Workers[:2:2], b.Workers...) { // With more callers, etcd's queue for one key takes long to drain.
		loads = append(loads, lockers.Load{Callers: max(workers/cluster.Size, 1), OneKey: i < 2, Duration: b.Cycle})
	}
	for round := 0; round < b.Rounds && ctx.Err() == nil; round++ {
		for _, load := range loads {
			if err := b.lockInTurns(systems, clusters, load); err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}

// lockInTurns runs a load once on each system. Tenure must be the first, if it is among them.
func (b *Bench) lockInTurns(systems []string, clusters map[string]*cluster.Cluster, load lockers.Load) error {
	keys := map[bool]string{false: "own-key", true: "one-key"}[load.OneKey]
	name := fmt.Sprintf("locks/%s/%d", keys, load.Callers*cluster.Size)
	var tenureRate float64
	for _, system := range systems {
		load.Tuned = system == etcdTuned
		states, err := clusters[system].Lock(load)
		if err != nil {
			return fmt.Errorf("%s of %s: %w", name, system, err)
		}
		var total laps.Lap
		for _, st := range states {
			total = laps.Lap{Rate: total.Rate + st.Lap.Rate, P99: max(total.P99, st.Lap.P99), Failed: total.Failed + st.Lap.Failed}
		}
		b.logf("%s: %-10s %8.0f/s", name, system, total.Rate)
		b.Results.Add(name, system, "1/s", total.Rate)
		b.Results.Add(name+"/p99", system, "ms", milliseconds(total.P99))
		b.Results.Add(name+"/failed", system, "cycles", float64(total.Failed))
		if system == contender.Tenure {
			tenureRate = total.Rate
		} else if tenureRate > 0 && total.Rate > 0 {
			b.Results.Add(name+"/vs-"+system, contender.Tenure, "times", tenureRate/total.Rate)
		}
	}
	return nil
}
