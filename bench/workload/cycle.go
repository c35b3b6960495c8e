package workload

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"example.com/tenure/bench/cluster"
	"example.com/tenure/bench/contender"
	"example.com/tenure/bench/internal/laps"
)

// rest is what the calm worker waits after each cycle. Without it even one worker
// keeps two processors busy, and where a machine's processors are rationed, as
// virtual ones are, its slowest cycles are those that wait for the next ration.
const rest = time.Millisecond

// cycle measures acquire and release by 1, 64 and 256 workers of one client
// process, and by a calm one.
func (b *Bench) cycle(ctx context.Context) error {
	var arena arena
	defer arena.close()
	systems := b.only(contender.Tenure, contender.Etcd, contender.EtcdOwnLease, contender.Redis)
	for _, system := range systems {
		err := arena.enter(ctx, b, system)
		if errors.Is(err, contender.ErrNoRedis) {
			b.logf("cycle: %v: it is left out", err)
			continue
		}
		if err != nil {
			return err
		}
	}
	for round := range b.Rounds {
		for _, workers := range b.Workers {
			for _, e := range arena.entrants {
				if err := b.cycleOnce(ctx, e, fmt.Sprintf("cycle/%d", workers), workers, 0, round); err != nil {
					return err
				}
			}
		}
		for _, e := range arena.entrants {
			if err := b.cycleOnce(ctx, e, "cycle/calm", 1, rest, round); err != nil {
				return err
			}
		}
	}
	return nil
}

// An arena is the systems that take turns.
type arena struct {
	clusters map[string]*cluster.Cluster
	redis    *contender.RedisServer
	entrants []entrant
}

type entrant struct {
	system string
	cycler contender.Cycler
	home   *cluster.Cluster // nil for redis
}

// enter starts a system's servers, unless they run, and its client.
func (a *arena) enter(ctx context.Context, b *Bench, system string) error {
	addrs, home, err := a.serve(ctx, b, system)
	if err != nil {
		return err
	}
	cycler, err := contender.NewCycler(system, addrs)
	if err != nil {
		return err
	}
	a.entrants = append(a.entrants, entrant{system, cycler, home})
	return nil
}

func (a *arena) serve(ctx context.Context, b *Bench, system string) ([]string, *cluster.Cluster, error) {
	if system == contender.Redis {
		redis, err := contender.StartRedis(ctx, filepath.Join(b.Dir, "redis"))
		if err != nil {
			return nil, nil, err
		}
		a.redis = redis
		return []string{redis.Addr}, nil, nil
	}
	kind := kindOf(system)
	if a.clusters[kind] == nil {
		c, err := b.start(ctx, kind)
		if err != nil {
			return nil, nil, err
		}
		if a.clusters == nil {
			a.clusters = make(map[string]*cluster.Cluster)
		}
		a.clusters[kind] = c
	}
	addrs, err := leaderFirst(a.clusters[kind])
	return addrs, a.clusters[kind], err
}

func (a *arena) close() {
	for _, e := range a.entrants {
		_ = e.cycler.Close()
	}
	for _, c := range a.clusters {
		c.Close()
	}
	if a.redis != nil {
		a.redis.Close()
	}
}

// cycleOnce measures one system once.
func (b *Bench) cycleOnce(ctx context.Context, e entrant, name string, workers int, rest time.Duration, round int) error {
	if round == 0 && e.home != nil {
		if err := b.profile(e.home, strings.ReplaceAll(name, "/", "-")); err != nil {
			return err
		}
	}
	before, err := usedBy(e.home)
	if err != nil {
		return err
	}
	began := time.Now()
	lap, err := laps.Run(ctx, e.cycler.Cycle, workers, rest, b.Cycle)
	if err != nil {
		return fmt.Errorf("%s of %s: %w", name, e.system, err)
	}
	used, err := usedBy(e.home)
	if err != nil {
		return err
	}
	b.logf("%s round %d: %-14s %8.0f/s  p50 %v  p99 %v  servers use %.2f cores", name, round+1, e.system, lap.Rate,
		lap.P50.Round(10*time.Microsecond), lap.P99.Round(10*time.Microsecond), (used-before).Seconds()/time.Since(began).Seconds())
	b.Results.Add(name+"/failed", e.system, "cycles", float64(lap.Failed))
	b.Results.Add(name, e.system, "1/s", lap.Rate)
	b.Results.Add(name+"/p50", e.system, "ms", milliseconds(lap.P50))
	b.Results.Add(name+"/p99", e.system, "ms", milliseconds(lap.P99))
	return nil
}

func usedBy(c *cluster.Cluster) (time.Duration, error) {
	if c == nil {
		return 0, nil
	}
	return c.CPU()
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }
