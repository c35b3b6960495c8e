package workload

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"

	"example.com/tenure/bench/cluster"
	"example.com/tenure/bench/contender"
	"example.com/tenure/bench/internal/replica"
)

// warmTenants is how many open tenants share the warm requests.
const warmTenants = 120

// request compares a request at the owner with plain net/http, and a forwarded
// request with httputil.ReverseProxy in front of plain net/http.
func (b *Bench) request(ctx context.Context) error {
	return b.fleetOf(ctx, contender.Tenure, "request", func(ctx context.Context, c *cluster.Cluster) error {
		pair, err := startReplicas(2, replica.Spec{System: replica.Listed, Fleet: "request", Servers: c.Addrs, Tenants: warmTenants})
		if err != nil {
			return err
		}
		defer pair.kill()
		baselines := make(map[string]*replica.Process)
		var backend []string
		for _, system := range []string{replica.Plain, replica.Proxy, replica.TunedProxy} {
			one, err := startReplicas(1, replica.Spec{System: system, Servers: backend})
			if err != nil {
				return err
			}
			defer one.kill()
			baselines[system] = one[0]
			backend = []string{baselines[replica.Plain].Addr}
		}
		if err := pair.awaitOpen(ctx, warmTenants); err != nil {
			return err
		}
		if err := b.profileReplicas("request", pair); err != nil {
			return err
		}
		return b.compareRequests(ctx, pair[0], pair[1], baselines)
	})
}

func (b *Bench) compareRequests(ctx context.Context, owner, entry *replica.Process, baselines map[string]*replica.Process) error {
	owned, err := ownedBy(ctx, owner, warmTenants)
	if err != nil {
		return err
	}
	tenants, plain := slices.Collect(maps.Keys(owned)), baselines[replica.Plain]
	for _, callers := range []int{64, 1} {
		through := func(name, system string, path ...*replica.Process) load {
			return load{name: fmt.Sprintf("request/%s/%d", name, callers), system: system, callers: callers, servers: path, request: func() error {
				_, err := post(ctx, path[0], tenants[rand.IntN(len(tenants))])
				return err
			}}
		}
		if err := b.compareLoads(through("owner", contender.Tenure, owner), through("owner", replica.Plain, plain)); err != nil {
			return err
		}
		err := b.compareLoads(
			through("forwarded", contender.Tenure, entry, owner),
			through("forwarded", replica.Proxy, baselines[replica.Proxy], plain),
			through("forwarded", replica.TunedProxy, baselines[replica.TunedProxy], plain))
		if err != nil {
			return err
		}
	}
	return nil
}
