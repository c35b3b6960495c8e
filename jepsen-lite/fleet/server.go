package fleet

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"example.com/tenure/internal/freeport"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// A Server is a lock server or a store that the run starts before the replicas, and stops after them.
type Server interface {
	// Ports returns the number of addresses that the server needs. The relays lead to the first one.
	Ports() int
	// Start starts the server, and waits until it accepts connections. The context limits only that wait.
	// The fields Name, Dir, Log and Listen of r are set, and stay the same in a restart.
	Start(ctx context.Context, r Replica) error
	// Stop asks the server to shut down, kills it after the grace period, and waits until it has exited.
	// With a period of zero, Stop only kills it. Stop is also called after a failed Start.
	Stop(grace time.Duration)
}

// serverGrace lets a server remove what a kill would leave behind, such as PostgreSQL's shared memory.
const serverGrace = 3 * time.Second

// startServers starts each server on new ports and in an empty directory, and adds it to the relays.
func (s *supervisor) startServers(ctx context.Context) error {
	c := s.cfg
	c.Relays = maps.Collect(maps.All(c.Relays)) // the caller's map may be nil, and must not change
	for _, name := range slices.Sorted(maps.Keys(c.Servers)) {
		addrs, release, err := freeport.Take(max(1, c.Servers[name].Ports()))
		if err != nil {
			return err
		}
		s.releases = append(s.releases, release)
		c.Relays[name] = addrs[0]
		r := Replica{Name: name, Dir: filepath.Join(c.Dir, serverFolder, name), Log: filepath.Join(c.Dir, logFolder, name+".log"), Listen: addrs}
		if err := makeDirs(name, r.Dir, filepath.Dir(r.Log)); err != nil {
			return err
		}
		s.servers = append(s.servers, r)
		if err := s.startServer(ctx, r); err != nil {
			return err
		}
	}
	return nil
}

func (s *supervisor) startServer(ctx context.Context, r Replica) error {
	limited, cancel := context.WithTimeout(ctx, s.cfg.Start)
	defer cancel()
	err := s.cfg.Servers[r.Name].Start(limited, r)
	if err == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	s.showLogs(r)
	return fmt.Errorf("the server %s did not start: %w: see %s", r.Name, err, r.Log)
}

// restartServers kills and restarts each server in turn. The restart follows immediately, so that
// the owner still trusts a lock that the server may have forgotten.
func (t *attempt) restartServers(ctx context.Context) error {
	for _, r := range t.fleet.servers {
		err := t.betweenRenewals(ctx, plan.ServerRestart, []string{r.Name}, func() error { return t.fleet.interruptServers(ctx, 0, r) })
		if err != nil {
			return err
		}
		t.stopStreams()
	}
	return nil
}

// stopServers keeps each server down for 1.5 TTLs, from the moment at which await returns. More than
// two servers stop together, because they may form a quorum that hides the outage of one. So do the
// servers of jobs, because a job that gets its lock while its store is down would start late.
func (t *attempt) stopServers(ctx context.Context, await func()) error {
	together := 1
	if len(t.fleet.servers) > 2 || t.cfg.Done != nil {
		together = len(t.fleet.servers)
	}
	t.useAll(ctx)
	for servers := range slices.Chunk(t.fleet.servers, together) {
		await()
		err := t.injectOrConclude(ctx, plan.ServerRestart, names(servers), func() error { return t.fleet.interruptServers(ctx, t.ttl*3/2, servers...) })
		if err != nil {
			return err
		}
	}
	return nil
}

// interruptServers kills servers, and starts them again after a delay.
func (s *supervisor) interruptServers(ctx context.Context, delay time.Duration, servers ...Replica) error {
	for _, r := range servers {
		s.cfg.Servers[r.Name].Stop(0)
	}
	nemesis.Sleep(ctx, delay)
	for _, r := range servers {
		if err := s.startServer(ctx, r); err != nil {
			return fmt.Errorf("after a kill, %w. Make its command work on an existing {dir}, or pass --no-server-restart", err)
		}
	}
	return nil
}
