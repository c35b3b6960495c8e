package deployments

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/longtest"
)

var (
	runs   = flag.Int("runs", 3, "runs of each scenario; they use the stores in turn")
	outage = flag.Duration("outage", 5*time.Minute, "duration of the store's outages")
)

func eachRun(t *testing.T, scenario func(t *testing.T, store string)) {
	longtest.Require(t)
	if os.Getenv("DURABLE_POSTGRES") == "" || os.Getenv("DURABLE_S3") == "" {
		t.Fatal("run .ci/checks/auto-recover, which starts the stores")
	}
	t.Parallel()
	for run := range *runs {
		store := []string{"files", "postgres", "s3"}[run%3]
		t.Run(fmt.Sprint(run+1, "-", store), func(t *testing.T) {
			t.Parallel()
			scenario(t, store)
		})
	}
}

// recovered checks that a new cluster serves, without the loss of anything.
func (s *site) recovered(old string, began time.Time) {
	s.Helper()
	s.serves(began)
	if s.settled() == old {
		s.Error("the scenario needed no recovery")
	}
	s.verify()
}

func (s *site) kept(cluster string) {
	s.Helper()
	s.serves(time.Now())
	if now := s.settled(); now != cluster {
		s.Errorf("cluster %s was replaced with %s", cluster, now)
	}
	s.verify()
}

func TestAllReplicasAndDisksLost(t *testing.T) {
	eachRun(t, func(t *testing.T, store string) {
		s := newSite(t, store)
		old := s.deploy(3)
		s.kill(s.replicas()...)
		began := time.Now()
		s.add(3)
		// A platform that replaces a replica after 50 s without readiness then replaces none.
		s.until(afterTotalLoss, "all replicas are ready", func() bool {
			return !slices.ContainsFunc(s.replicas(), func(r *replica) bool { return !r.ready() })
		})
		if took := s.serves(began); took > afterTotalLoss {
			s.Errorf("serving only after %v, want at most %v", took, afterTotalLoss)
		}
		s.recovered(old, time.Now())
	})
}

func TestTwoVotersDie(t *testing.T) {
	eachRun(t, func(t *testing.T, store string) {
		s := newSite(t, store)
		old := s.deploy(4)
		s.kill(s.voters()[:2]...)
		began := time.Now()
		s.add(2)
		s.recovered(old, began)
	})
}

// The old replicas keep their disks, and crash at every start. The rollout replaces one of them
// whenever a fixed replica is ready.
func TestFixOverACrashLoop(t *testing.T) {
	eachRun(t, func(t *testing.T, store string) {
		s := newSite(t, store)
		old := s.deploy(3)
		crashing := s.replicas()
		s.kill(crashing...)
		var stops []func()
		for _, r := range crashing {
			stops = append(stops, s.crashLoop(r))
		}
		time.Sleep(5 * time.Second)
		began := time.Now()
		for _, stop := range stops {
			s.until(serveAgain, "a fixed replica is ready", s.add(1)[0].ready)
			stop()
		}
		s.recovered(old, began)
	})
}

// crashLoop restarts a replica with a kubelet's pauses.
func (s *site) crashLoop(r *replica) (stop func()) {
	ctx, cancel := context.WithCancel(s.Context())
	var loop sync.WaitGroup
	loop.Go(func() {
		for pause := 10 * time.Second; ctx.Err() == nil; pause *= 2 {
			_ = s.command(r, "--crash-after", "300ms").Run()
			select {
			case <-time.After(pause):
			case <-ctx.Done():
			}
		}
	})
	s.Cleanup(loop.Wait)
	return func() {
		cancel()
		loop.Wait()
	}
}

// A spare is isolated for the whole run, so it challenges the cluster before, during and after each outage.
func TestStoreOutageAndIsolatedReplica(t *testing.T) {
	for name, f := range map[string]faults{"down": {Down: true}, "read-only": {ReadOnly: true}} {
		t.Run(name, func(t *testing.T) {
			eachRun(t, func(t *testing.T, store string) {
				s := newSite(t, store, "--faulty")
				cluster := s.deploy(3)
				spare := s.add(1)[0]
				s.settled()
				f := f
				f.Apart = addresses(spare)
				s.inject(faults{Apart: f.Apart})
				time.Sleep(40 * time.Second)
				s.inject(f)
				time.Sleep(*outage)
				s.inject(faults{Apart: f.Apart})
				time.Sleep(40 * time.Second)
				s.inject(faults{})
				s.kept(cluster)
			})
		})
	}
}

// The other environment's replica gets the address of a dead voter, where the first one looks for it.
func TestEnvironmentOnADump(t *testing.T) {
	eachRun(t, func(t *testing.T, store string) {
		s := newSite(t, store)
		cluster := s.deploy(3)
		staging := newSite(t, store)
		s.must(dump(s.Context(), s.backend(), staging.backend()))
		first := staging.add(1)[0]
		staging.until(serveAgain, "its recovery", first.ready)
		if !slices.Contains(first.status().Predecessors, cluster) {
			s.Fatal("the other environment does not claim to succeed this one")
		}
		dead := s.replicas()[0]
		s.kill(dead)
		staging.kill(first)
		staging.seeds[0] = dead.node
		staging.used = 0
		staging.until(time.Minute, "its restart", staging.add(1)[0].ready)
		time.Sleep(30 * time.Second)
		s.seeds[0] = freeport.For(t)
		s.add(1)
		s.kept(cluster)
	})
}

// dump copies every head and object, as pg_dump or cp would.
func dump(ctx context.Context, from, to durable.Backend) error {
	for id, err := range from.IDs(ctx) {
		if err != nil {
			return err
		}
		head, _, err := from.Head(ctx, id)
		if errors.Is(err, durable.ErrAbsent) {
			continue
		}
		if err == nil {
			_, err = to.Swap(ctx, id, "", head)
		}
		if err != nil {
			return err
		}
		for name, err := range from.List(ctx, id) {
			if err != nil {
				return err
			}
			if data, err := from.Get(ctx, id, name); err == nil { // the service keeps running, and may have deleted it
				if err := to.Put(ctx, id, name, data); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// The voters keep their clients, and regain the store before they reach the spare.
func TestVotersCutOff(t *testing.T) {
	eachRun(t, func(t *testing.T, store string) {
		s := newSite(t, store, "--faulty")
		old := s.deploy(3)
		voters := s.voters()
		s.until(10*time.Second, "a voter owns the tenant", func() bool { return succeeds("GET", voters[0].http+"/quiet/epoch") })
		stopReading := s.keepReading(voters...)
		spare := s.add(1)[0]
		s.settled()
		stopSpareReading := s.keepReading(spare)
		stopScheduling := s.keepScheduling()

		s.inject(faults{Apart: addresses(voters...), ApartStore: true})
		began := time.Now()
		s.until(serveAgain, "a write", func() bool { return len(s.acksSince(began)) > 0 && spare.status().ClusterID != "" })
		time.Sleep(10 * time.Second)
		for _, a := range s.acksSince(began) {
			if slices.Contains(voters, a.by) {
				s.Errorf("%s has acknowledged a write during the partition", a.by.id)
			}
		}
		s.inject(faults{Apart: addresses(voters...)})
		s.inject(faults{})
		jobs := stopScheduling()
		s.recovered(old, time.Now())
		for _, tenant := range jobs {
			s.until(time.Minute, "the job of "+tenant, func() bool { return s.ran(tenant) })
		}

		reads, _ := stopReading()
		spareReads, _ := stopSpareReading()
		passages := slices.Concat(reads, spareReads, s.passages(began))
		for _, kind := range []string{"read", "run", "lock", "job"} {
			if epochs := epochsOf(passages, kind); len(epochs) < 2 {
				s.Errorf("the passages of the kind %q have only the epochs %v", kind, epochs)
			}
		}
		s.checkNoOverlap(passages)
		s.Logf("checked %d passages and %d jobs", len(passages), len(jobs))
	})
}

// keepScheduling creates tenants with a job through each replica. The result waits for the last
// requests, and returns the tenants whose jobs were acknowledged.
func (s *site) keepScheduling() (stop func() []string) {
	ctx, cancel := context.WithCancel(s.Context())
	var clients sync.WaitGroup
	var mu sync.Mutex
	var acknowledged []string
	for _, r := range s.replicas() {
		clients.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				tenant := fmt.Sprintf("job-%s-%d", r.id, i)
				if succeeds("POST", r.http+"/"+tenant) {
					mu.Lock()
					acknowledged = append(acknowledged, tenant)
					mu.Unlock()
					time.Sleep(time.Second)
				}
				time.Sleep(workInterval)
			}
		})
	}
	return func() []string {
		cancel()
		clients.Wait()
		return acknowledged
	}
}

func TestShortOutageClosesNoGate(t *testing.T) {
	eachRun(t, func(t *testing.T, store string) {
		s := newSite(t, store, "--faulty")
		cluster := s.deploy(3)
		s.until(10*time.Second, "a read", func() bool { return succeeds("GET", s.replicas()[0].http+"/quiet/epoch") })
		began := time.Now()
		stopReading := s.keepReading(s.replicas()...)
		s.inject(faults{Down: true})
		time.Sleep(20*time.Second - injectionTime)
		s.inject(faults{})
		time.Sleep(10 * time.Second)
		reads, failed := stopReading()
		passages := append(reads, s.passages(began)...)
		for _, kind := range []string{"read", "run", "lock"} {
			if epochs := epochsOf(passages, kind); len(epochs) != 1 || failed > 0 {
				s.Errorf("the passages of the kind %q have the epochs %v, and %d reads failed", kind, epochs, failed)
			}
		}
		s.kept(cluster)
	})
}

func TestLongOutageWithManyTenants(t *testing.T) {
	const tenants = 1000
	// Reopening and reading a tenant takes seven requests. The eighth allows for retries.
	const maxRequests = 8 * tenants
	for name, flags := range map[string][]string{"on-demand": {"--idle", "1h"}, "listed": {"--listed", fmt.Sprint(tenants)}} {
		t.Run(name, func(t *testing.T) {
			eachRun(t, func(t *testing.T, store string) {
				s := newSite(t, store, append(flags, "--faulty")...)
				cluster := s.deploy(3)
				returning.Lock()
				s.Logf("all tenants were first served after %v", s.serveAll(tenants, 3*time.Minute))
				returning.Unlock()
				s.inject(faults{Down: true})
				time.Sleep(*outage - injectionTime)
				if status := s.fleetStatus(); !strings.Contains(status, "store") || strings.Contains(status, "quarantin") {
					s.Errorf("during the outage, the status is:\n%s", status)
				}
				// The fleets of all runs share the host's cores, so each gets them for its own return.
				returning.Lock()
				before := s.s3Requests(manyTenants(tenants))
				s.announce(faults{})
				took := s.serveAll(tenants, 3*time.Minute)
				returning.Unlock()
				s.Logf("all tenants were served after %v", took)
				// On S3, the time depends on the host's speed, because the client and the server saturate its cores.
				if store == "s3" {
					requests := s.s3Requests(manyTenants(tenants)) - before
					s.Logf("they needed %d requests", requests)
					if requests < tenants || requests > maxRequests {
						s.Errorf("%d requests to S3, want %d to %d", requests, tenants, maxRequests)
					}
				}
				late := store != "s3" && took > 10*time.Second
				if status := s.fleetStatus(); late || strings.Contains(status, "quarantin") {
					s.Errorf("after %v, the status is:\n%s", took, status)
				}
				s.kept(cluster)
			})
		})
	}
}

var returning sync.Mutex

// serveAll waits until each of the many tenants has responded, and returns how long that took.
func (s *site) serveAll(tenants int, limit time.Duration) time.Duration {
	s.Helper()
	began := time.Now()
	deadline := began.Add(limit)
	replicas := s.replicas()
	var clients sync.WaitGroup
	for names := range slices.Chunk(manyTenants(tenants), tenants/32) {
		clients.Go(func() {
			for i, name := range names {
				for !succeeds("GET", replicas[i%len(replicas)].http+"/"+name) && time.Now().Before(deadline) {
					time.Sleep(100 * time.Millisecond)
				}
			}
		})
	}
	clients.Wait()
	if time.Now().After(deadline) {
		s.Errorf("not all tenants were served within %v", limit)
	}
	return time.Since(began).Round(100 * time.Millisecond)
}
