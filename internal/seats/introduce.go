package seats

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/tenure/internal/httpapi"
)

// A survey starts at the seeds, but a replica that is not a seed can create the cluster, and all seeds can
// lose their disks. A replica therefore introduces itself: it gives its address to the seeds, which list it as
// a caller, so that surveys include it.

const (
	// introductionTime is how long an existing cluster needs to introduce itself to a newly started seed.
	introductionTime = 2 * searchInterval
	// announceTimeout allows a seed two surveys that both wait for a frozen replica.
	announceTimeout = 15 * time.Second
)

// call requests the status at each address, and returns the responses that have this replica's cluster name.
// It does not update the view. If introduce is set, each replica has recorded this replica's address before
// responding.
func (p *surveyor) call(ctx context.Context, addrs []string, introduce bool) map[string]httpapi.Status {
	responded := make(map[string]httpapi.Status)
	var mu sync.Mutex
	var calling sync.WaitGroup
	for _, addr := range addrs {
		calling.Go(func() {
			v := &visit{timeout: statusTimeout}
			if introduce {
				v.caller = p.cfg.Node.Advertise
			}
			s, err := p.statusAt(ctx, addr, v)
			if err != nil || s.Seats == nil || s.Seats.Name != p.cfg.Name {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			responded[addr] = s
		})
	}
	calling.Wait()
	return responded
}

// seedAddrs returns the addresses of the seeds that resolve. A survey reports those that do not.
func (p *surveyor) seedAddrs(ctx context.Context) []string {
	addrs, _ := p.resolve(ctx, p.cfg.Seeds)
	return addrs
}

// announce introduces the replica until every seed that can adopt the cluster has done so. It logs and returns
// a warning if no seed knows the cluster then, because other replicas cannot find such a cluster.
func (r *recoverer) announce(ctx context.Context, cluster string) (warning string, err error) {
	ctx, cancel := context.WithTimeout(ctx, announceTimeout)
	defer cancel()
	known := false
	introduce := func(seeds []string) (pending []string) {
		for addr, s := range r.peers.call(ctx, seeds, true) {
			if s.Seats.ClusterID == cluster {
				known = true
			} else if r.mayAdopt(s) {
				pending = append(pending, addr)
			}
		}
		return pending
	}
	for pending := introduce(r.peers.seedAddrs(ctx)); len(pending) > 0; {
		seed := pending[0]
		sleep(ctx, tick)
		pending = introduce(pending)
		if ctx.Err() != nil {
			return "", unfinished("cluster %s has been created, but the seed %s has not joined it: read that seed's status, and check that it can connect to %s; do not create another cluster",
				cluster, seed, r.cfg.Node.Advertise)
		}
	}
	if known {
		return "", nil
	}
	warning = fmt.Sprintf("no seed at %s knows cluster %s yet, so other replicas cannot find it: a seed must run with the same seeds as this replica, and with a release after 0.10.0; do not create another cluster",
		strings.Join(r.cfg.Seeds, ", "), cluster)
	r.log.Warn("no seed knows the cluster", "advice", warning)
	return warning, nil
}

// mayAdopt reports whether a seed will join this replica's cluster. A seed with automatic recovery
// leaves its cluster only for one that the store records.
func (r *recoverer) mayAdopt(seed httpapi.Status) bool {
	switch {
	case !r.cfg.sharesSeed(seed) || r.view.HasOtherStore(seed):
		return false
	case !knowsCluster(seed):
		return true
	}
	return (r.cfg.recorded() || !seed.Seats.AutoRecover) && related(r.view.Lineage(), seed.Seats.Lineage)
}

// seedKnows reports whether the last survey has found a seed that knows the cluster.
func (r *recoverer) seedKnows(cluster string) bool {
	found := r.peers.lastSurvey()
	return slices.ContainsFunc(append(slices.Clip(found.replicas), r.local.status()), func(s httpapi.Status) bool {
		return s.Seats.ClusterID == cluster && slices.Contains(found.seeds, s.Addr)
	})
}
