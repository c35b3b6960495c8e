package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"example.com/tenure/bench/cluster"
	"example.com/tenure/bench/internal/replica"
)

// A demandService is three replicas of one system, over a cluster with synced disks.
type demandService struct {
	replicas
	system string
	home   *cluster.Cluster
	woken  atomic.Int64
}

func (s *demandService) call(ctx context.Context, tenant string) error {
	_, err := post(ctx, s.replicas[rand.IntN(len(s.replicas))], tenant)
	return err
}

// demand compares on-demand tenants with the etcd contender and Proto.Actor: warm
// requests, first requests, and what a paused replica acknowledges.
func (b *Bench) demand(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	var servers arena
	defer servers.close()
	var waking []*demandService
	var warm []load
	for _, system := range b.only(replica.OnDemand, replica.Listed, replica.EtcdFenced, replica.Etcd, replica.ProtoActor) {
		s, err := b.startDemand(ctx, &servers, system)
		if err != nil {
			return fmt.Errorf("%s: %w", system, err)
		}
		defer s.kill()
		warm = append(warm, load{name: "demand/warm", system: system, callers: 64, servers: s.replicas, request: func() error {
			return s.call(ctx, replica.TenantName(rand.IntN(warmTenants)))
		}})
		if system != replica.Listed {
			waking = append(waking, s)
		}
	}
	if err := b.compareLoads(warm...); err != nil {
		return err
	}
	for _, callers := range []int{1, 64} {
		for round := range b.Rounds {
			for _, s := range waking {
				if err := b.wake(ctx, s, callers, round); err != nil {
					return err
				}
			}
		}
	}
	errs := make([]error, len(waking))
	var pausing sync.WaitGroup
	for i, s := range waking {
		pausing.Go(func() { errs[i] = b.pauseReplica(ctx, s) })
	}
	pausing.Wait()
	return errors.Join(errs...)
}

// startDemand starts a service and opens the warm tenants.
func (b *Bench) startDemand(ctx context.Context, servers *arena, system string) (*demandService, error) {
	kind := cluster.Etcd
	if system == replica.OnDemand || system == replica.Listed {
		kind = cluster.Tenure
	}
	addrs, home, err := servers.serve(ctx, b, kind)
	if err != nil {
		return nil, err
	}
	if kind == cluster.Etcd {
		addrs = addrs[:1] // the leader, which saves etcd a hop
	}
	s := &demandService{system: system, home: home}
	if s.replicas, err = startReplicas(3, replica.Spec{System: system, Fleet: system, Servers: addrs, Tenants: warmTenants}); err != nil {
		return nil, err
	}
	time.Sleep(time.Second)
	if system == replica.Listed { // the members have found each other
		err = s.awaitOpen(ctx, warmTenants)
	}
	for i := 0; i < warmTenants && err == nil; i++ {
		err = s.call(ctx, replica.TenantName(i))
	}
	if err != nil {
		s.kill()
	}
	return s, err
}

// wake measures requests for names that have never been used.
func (b *Bench) wake(ctx context.Context, s *demandService, callers, round int) error {
	l := load{name: fmt.Sprintf("demand/wake/%d", callers), system: s.system, callers: callers, duration: b.Cycle / 2, servers: s.replicas, request: func() error {
		return s.call(ctx, "new-"+strconv.FormatInt(s.woken.Add(1), 10))
	}}
	if s.system != replica.OnDemand {
		_, err := b.measure(l)
		return err
	}
	if round == 0 && callers > 1 {
		if err := errors.Join(b.profile(s.home, "wake"), b.profileReplicas("wake", s.replicas)); err != nil {
			return err
		}
	}
	commitsBefore, hopsBefore, errBefore := s.costs(ctx)
	wakes, err := b.measure(l)
	commits, hops, errAfter := s.costs(ctx)
	if err := errors.Join(errBefore, err, errAfter); err != nil {
		return err
	}
	b.Results.Add(l.name+"/commits", s.system, "per wake", (commits-commitsBefore)/float64(wakes.count))
	b.Results.Add(l.name+"/hops", s.system, "per wake", (hops-hopsBefore)/float64(wakes.count))
	return nil
}

// costs returns the log entries, including renewals, and the forwarded requests so far.
func (s *demandService) costs(ctx context.Context) (commits, hops float64, err error) {
	nodes, err := leaderFirst(s.home)
	if err != nil {
		return 0, 0, err
	}
	if commits, err = scrape(ctx, "tenure_commit_index", nodes[0]); err != nil {
		return 0, 0, err
	}
	hops, err = scrape(ctx, "tenure_fleet_forwards_total", s.replicas[0].Addr, s.replicas[1].Addr, s.replicas[2].Addr)
	return commits, hops, err
}

// pauseReplica stops a replica while each of its warm tenants has a request running,
// until another replica serves them all. A tenant has had duplicate owners if its old
// activation acknowledges a request after that: the running one, or a new one.
func (b *Bench) pauseReplica(ctx context.Context, s *demandService) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	paused := s.replicas[0]
	owned, err := ownedBy(ctx, paused, warmTenants)
	if err != nil {
		return err
	}
	var duplicates sync.Map
	var requests, takeovers sync.WaitGroup
	var resumed, early atomic.Bool
	callOld := func(tenant, query string) {
		if activation, _ := post(ctx, paused, tenant+query); !resumed.Load() { // an error is a correct response
			early.Store(true)
		} else if activation == owned[tenant] {
			duplicates.Store(tenant, true)
		}
	}
	for tenant := range owned {
		requests.Go(func() { callOld(tenant, "?slow") })
	}
	if err := errors.Join(s.await(ctx, func(u replica.Usage) bool { return u.Slow >= len(owned) }), paused.Signal(syscall.SIGSTOP)); err != nil {
		return err
	}
	began := time.Now()
	for tenant, old := range owned {
		takeovers.Go(func() { awaitTakeover(ctx, s.replicas[1], tenant, old) })
	}
	takeovers.Wait()
	took := time.Since(began)
	if ctx.Err() != nil || early.Load() {
		return fmt.Errorf("pausing %s was inconclusive: no takeover within %v, or a request finished before the pause", s.system, took.Round(time.Second))
	}
	resumed.Store(true)
	for tenant := range owned {
		requests.Go(func() { callOld(tenant, "") })
	}
	if err := paused.Signal(syscall.SIGCONT); err != nil {
		return err
	}
	defer time.AfterFunc(10*time.Second, cancel).Stop()
	requests.Wait()
	count := 0
	for range duplicates.Range {
		count++
	}
	b.Results.Add("demand/pause/takeover", s.system, "s", took.Seconds())
	b.Results.Add("demand/pause/tenants", s.system, "tenants", float64(len(owned)))
	b.Results.Add("demand/pause/duplicate-owners", s.system, "tenants", float64(count))
	return nil
}

// awaitTakeover calls a tenant until an activation other than old responds.
func awaitTakeover(ctx context.Context, at *replica.Process, tenant, old string) {
	for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		attempt, cancel := context.WithTimeout(ctx, time.Second)
		activation, err := post(attempt, at, tenant)
		cancel()
		if err == nil && activation != old {
			return
		}
	}
}
