package seats

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"example.com/tenure/internal/httpapi"
)

// A survey leads from a replica to its seeds, but any replica can create the cluster, and all seeds
// can forget it. A replica therefore introduces itself: it gives its address to the seeds, whose
// surveys then include it.

const (
	// introductionTime is how long a seed runs before an existing cluster has introduced itself.
	introductionTime = 2 * searchInterval
	// announceTimeout allows a seed two surveys that both wait for a frozen replica.
	announceTimeout = 15 * time.Second
)

// call returns the status of each replica that responds, by address. The view learns nothing from
// them. If introduce is set, each has noted this replica's address before it has responded.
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
			if err != nil || s.Seats == nil {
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

// announce introduces the replica until every seed that can adopt a cluster has done so. It logs and
// returns a warning if no seed knows the cluster then, so that no other replica can find it.
func (r *recoverer) announce(ctx context.Context, cluster string) (warning string, err error) {
	began := time.Now()
	known := false
	for pending := r.peers.seedAddrs(ctx); len(pending) > 0; {
		responded := r.peers.call(ctx, pending, true)
		if ctx.Err() != nil || time.Since(began) > announceTimeout {
			return "", refuse("cluster %s exists, but the seed %s has not joined it: read that seed's status, and check that it can connect to %s; do not create another cluster",
				cluster, pending[0], r.cfg.Node.Advertise)
		}
		pending = nil
		for addr, s := range responded {
			if s.Seats.ClusterID == cluster {
				known = true
			} else if r.mayAdopt(s) {
				pending = append(pending, addr)
			}
		}
		if len(pending) > 0 {
			sleep(ctx, tick)
		}
	}
	if known {
		return "", nil
	}
	warning = fmt.Sprintf("no seed at %s knows cluster %s yet, so other replicas cannot find it: start a seed, or upgrade one that runs 0.10.0 or earlier; do not create another cluster",
		strings.Join(r.cfg.Seeds, ", "), cluster)
	r.log.Warn("no seed knows the cluster", "advice", warning)
	return warning, nil
}

// mayAdopt reports whether an introduction can bring a seed into this replica's cluster. A seed with
// automatic recovery follows its store instead, which also keeps it from creating a second cluster.
func (r *recoverer) mayAdopt(seed httpapi.Status) bool {
	own := r.view.Lineage()
	switch {
	case !r.cfg.sharesSeed(seed):
		return false
	case !knowsCluster(seed):
		return true
	}
	return !seed.Seats.AutoRecover && related(own, seed.Seats.Lineage)
}
