package workload

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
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
	dir, err := os.MkdirTemp("", "request")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := writeRequestFiles(dir); err != nil {
		return err
	}
	run := func(name string, tls bool) error {
		return b.fleetOf(ctx, contender.Tenure, name, func(ctx context.Context, c *cluster.Cluster) error {
			return b.requestsOf(ctx, replica.Spec{System: replica.Listed, Fleet: name, Servers: c.Addrs, Tenants: warmTenants, Dir: dir, TLS: tls})
		})
	}
	return errors.Join(run("request", false), run("request-tls", true))
}

// requestsOf starts two replicas and their peers, and compares them.
func (b *Bench) requestsOf(ctx context.Context, spec replica.Spec) error {
	pair, err := startReplicas(2, spec)
	if err != nil {
		return err
	}
	defer pair.kill()
	baselines := make(map[string]*replica.Process)
	var backend []string
	for _, system := range []string{replica.Plain, replica.Proxy, replica.TunedProxy} {
		one, err := startReplicas(1, replica.Spec{System: system, Servers: backend, Dir: spec.Dir, TLS: spec.TLS})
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
	if err := b.profileReplicas(spec.Fleet, pair); err != nil {
		return err
	}
	owner, entry := pair[0], pair[1]
	owned, err := ownedBy(ctx, owner, warmTenants)
	if err != nil {
		return err
	}
	tenants := slices.Collect(maps.Keys(owned))
	forwarded, proxied := replicas{entry, owner}, replicas{baselines[replica.TunedProxy], baselines[replica.Plain]}
	if spec.TLS {
		return b.compareSizes(ctx, "forwarded-tls", tenants[0], forwarded, replica.TunedProxy, proxied)
	}
	return errors.Join(
		b.compareRequests(ctx, tenants, owner, entry, baselines),
		b.compareSizes(ctx, "owner", tenants[0], forwarded[1:], replica.Plain, proxied[1:]),
		b.compareSizes(ctx, "forwarded", tenants[0], forwarded, replica.TunedProxy, proxied))
}

func (b *Bench) compareRequests(ctx context.Context, tenants []string, owner, entry *replica.Process, baselines map[string]*replica.Process) error {
	plain := baselines[replica.Plain]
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
