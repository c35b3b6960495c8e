package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"example.com/tenure/bench/cluster"
	"example.com/tenure/bench/contender"
	"example.com/tenure/client"
	fleets "example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// fleetTTL is that of the fleets' leases, the one that they have if nobody says anything.
const fleetTTL = holder.DefaultTTL

// fleet measures fleets whose replicas are all in this process, each with a
// client of its own, over three nodes: a large one that starts, drains and loses
// a replica, and a small one that is restarted replica by replica under load. etcd
// has the same service, as one writes it on etcd.
func (b *Bench) fleet(ctx context.Context) error {
	var failures []error
	for _, system := range b.only(contender.Tenure, contender.Etcd) {
		failures = append(failures,
			b.fleetOf(ctx, system, "start", func(ctx context.Context, c *cluster.Cluster) error { return b.largeFleet(ctx, c, b.Leases/10, "") }),
			b.fleetOf(ctx, system, "rolling", b.rollingFleet))
		if system == contender.Tenure {
			failures = append(failures,
				b.fleetOf(ctx, system, "full", func(ctx context.Context, c *cluster.Cluster) error { return b.largeFleet(ctx, c, b.Leases, "/100k") }),
				b.fleetOf(ctx, system, "will", b.willOfReplica))
		}
	}
	return errors.Join(failures...)
}

// fleetOf measures something on a cluster of its own.
func (b *Bench) fleetOf(ctx context.Context, system, name string, measure func(context.Context, *cluster.Cluster) error) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	c, err := b.start(ctx, system)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := b.profile(c, "fleet-"+name); err != nil {
		return err
	}
	if err := measure(ctx, c); err != nil {
		return fmt.Errorf("%s on %s: %w", name, system, err)
	}
	return nil
}

// A tenancy is a fleet that does nothing but be there.
type tenancy struct {
	name    string
	cluster *cluster.Cluster
	tenants []string
	list    fleets.Tenants // the same, shared by all replicas of this process
	quiet   time.Duration

	mu       sync.Mutex
	replicas map[string]*instance // by name
	closed   map[string]time.Time // when each tenant was last given up
	owners   map[string]string
	opens    []opening
}

// An opening is that a replica began to serve a tenant.
type opening struct {
	at  time.Time
	gap time.Duration // for which nobody served it, 0 if it was not given up before
}

// An instance is a running replica.
type instance struct {
	http.Handler
	drain   func(context.Context) error
	cut     func() // from the cluster, as if its host had died
	close   func() error
	running sync.WaitGroup // requests
}

// ask makes a request to a replica.
func (s *tenancy) ask(name string, w http.ResponseWriter, r *http.Request) bool {
	s.mu.Lock()
	to := s.replicas[name]
	if to != nil {
		to.running.Add(1)
	}
	s.mu.Unlock()
	if to == nil {
		return false
	}
	defer to.running.Done()
	to.ServeHTTP(w, r)
	return true
}

func newTenancy(c *cluster.Cluster, name string, tenants int, quiet time.Duration) *tenancy {
	s := &tenancy{name: name, cluster: c, quiet: quiet, replicas: make(map[string]*instance), closed: make(map[string]time.Time), owners: make(map[string]string)}
	for i := range tenants {
		s.tenants = append(s.tenants, fmt.Sprintf("tenant-%06d", i))
	}
	s.list = fleets.Fixed(s.tenants...)
	return s
}

// open notes that a replica serves a tenant from now on, and shut that it doesn't.
func (s *tenancy) open(tenant, replica string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	o := opening{at: time.Now()}
	if at, ok := s.closed[tenant]; ok {
		o.gap = time.Since(at)
	}
	s.opens = append(s.opens, o)
	s.owners[tenant] = replica
}

func (s *tenancy) shut(tenant, replica string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.owners[tenant] == replica {
		delete(s.owners, tenant)
	}
	s.closed[tenant] = time.Now()
}

func (s *tenancy) join(ctx context.Context, replica string) error {
	start := s.joinTenure
	if s.cluster.Kind == cluster.Etcd {
		start = s.joinEtcd
	}
	r, err := start(ctx, replica)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replicas[replica] = r
	return nil
}

func (s *tenancy) joinTenure(ctx context.Context, replica string) (*instance, error) {
	c, err := client.Dial(client.Config{Addrs: s.cluster.Addrs})
	if err != nil {
		return nil, err
	}
	f, err := fleets.Join(ctx, fleets.Config[string]{
		Name: s.name, Cluster: c, Replica: replica, Addr: replica, Transport: s, TTL: fleetTTL, Quiet: s.quiet, Tenants: s.list,
		Open: func(_ context.Context, tenant string, _ *holder.Lease) (string, error) {
			s.open(tenant, replica)
			return tenant, nil
		},
		Close: func(tenant string) error {
			s.shut(tenant, replica)
			return nil
		},
	})
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	handler := f.Handle(tenantOf, func(w http.ResponseWriter, _ *http.Request, _ string) error {
		_, err := w.Write([]byte("ok"))
		return err
	})
	return &instance{
		Handler: handler, drain: f.Drain, cut: func() { c.Close() },
		close: func() error { return errors.Join(f.Close(), c.Close()) },
	}, nil
}

func tenantOf(r *http.Request) string { return r.URL.Path[1:] }

// patience is how long a request waits for its tenant, as package fleet's do.
const patience = 5 * time.Second

func (s *tenancy) joinEtcd(ctx context.Context, replica string) (*instance, error) {
	f, err := contender.JoinEtcdFleet(ctx, contender.EtcdFleetConfig{
		Addrs: s.cluster.Addrs, Name: s.name, Replica: replica, Tenants: s.tenants, TTL: fleetTTL,
		Open: func(tenant string) { s.open(tenant, replica) }, Close: func(tenant string) { s.shut(tenant, replica) },
	})
	if err != nil {
		return nil, err
	}
	var drained atomic.Bool // its name may now be its successor's
	drain := func(ctx context.Context) error { defer drained.Store(true); return f.Drain(ctx) }
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		late := time.After(patience)
		for {
			here, owner, changed := f.Serves(tenantOf(r))
			if here {
				_, _ = w.Write([]byte("ok"))
				return
			}
			elsewhere := owner != replica || drained.Load()
			if elsewhere && r.Header.Get("Passed") == "" {
				passed := r.Clone(r.Context())
				passed.Header.Set("Passed", "1")
				recorder := httptest.NewRecorder()
				if s.ask(owner, recorder, passed) && recorder.Code == http.StatusOK {
					_, _ = w.Write(recorder.Body.Bytes())
					return
				}
			}
			select {
			case <-changed:
			case <-time.After(100 * time.Millisecond):
			case <-late:
				http.Error(w, "nobody serves it", http.StatusServiceUnavailable)
				return
			}
			if elsewhere && r.Header.Get("Passed") != "" {
				http.Error(w, "elsewhere", http.StatusMisdirectedRequest)
				return
			}
		}
	})
	return &instance{Handler: handler, drain: drain, cut: f.Cut, close: f.End}, nil
}

func (s *tenancy) replica(name string) *instance {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.replicas[name]
}

// RoundTrip is the network between the replicas.
func (s *tenancy) RoundTrip(r *http.Request) (*http.Response, error) {
	recorder := httptest.NewRecorder()
	if !s.ask(r.URL.Host, recorder, r) {
		return nil, &net.OpError{Op: "dial", Err: errors.New("connection refused")}
	}
	return recorder.Result(), nil
}

// opened returns how many tenants were opened so far, in all.
func (s *tenancy) opened() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.opens)
}

// await waits until so many tenants were opened in all.
func (s *tenancy) await(ctx context.Context, opened int) error {
	for s.opened() < opened {
		select {
		case <-ctx.Done():
			return fmt.Errorf("%d of %d tenants were opened: %w", s.opened(), opened, ctx.Err())
		case <-time.After(time.Millisecond):
		}
	}
	return nil
}

// since returns the openings after the first ones.
func (s *tenancy) since(opened int) []opening {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.opens[opened:])
}

// loads returns how many tenants each replica of this process has.
func (s *tenancy) loads() map[string]int {
	s.mu.Lock()
	defer s.mu.Unlock()
	loads := make(map[string]int)
	for _, replica := range s.owners {
		loads[replica]++
	}
	return loads
}

func (s *tenancy) end() {
	var all sync.WaitGroup
	for _, r := range s.replicas {
		all.Go(func() { _ = r.close() }) // one of them was killed
	}
	all.Wait()
}

// p99 returns the value that all but a hundredth are below, in milliseconds.
func p99(openings []opening, of func(opening) time.Duration) float64 {
	if len(openings) == 0 {
		return 0
	}
	values := make([]time.Duration, len(openings))
	for i, o := range openings {
		values[i] = of(o)
	}
	slices.Sort(values)
	return values[(len(values)-1)*99/100].Seconds() * 1000
}

// largeFleet starts a fleet, drains one replica and has another one die. What is
// measured has the suffix in its name.
func (b *Bench) largeFleet(ctx context.Context, c *cluster.Cluster, tenants int, suffix string) error {
	s := newTenancy(c, "large", tenants, time.Hour)
	defer s.end()
	add := func(name, unit string, value float64) {
		b.logf("fleet/%s: %s %.3f %s", name+suffix, c.Kind, value, unit)
		b.Results.Add("fleet/"+name+suffix, c.Kind, unit, value)
	}
	used := func() time.Duration { // by all processors, for all replicas and servers
		servers, _ := c.CPU()
		return servers + cluster.ProcessorTime()
	}
	usedBefore := used()
	b.logf("fleet: %d tenants on %d replicas over %s", len(s.tenants), b.Holders, c.Kind)
	began := time.Now()
	var joining sync.WaitGroup
	failures := make([]error, b.Holders)
	for i := range b.Holders {
		joining.Go(func() { failures[i] = s.join(ctx, fmt.Sprintf("r%d", i)) })
	}
	joining.Wait()
	b.logf("fleet: %d replicas have joined after %v", b.Holders, time.Since(began).Round(time.Millisecond))
	if err := errors.Join(errors.Join(failures...), s.await(ctx, len(s.tenants))); err != nil {
		return err
	}
	opens := s.since(0)
	b.logf("fleet: the first tenant was open after %v, half of them after %v", opens[0].at.Sub(began), opens[len(opens)/2].at.Sub(began))
	add("cold-start", "s", time.Since(began).Seconds())
	add("cold-start/processor", "s", (used() - usedBefore).Seconds())
	var counts []int
	for _, n := range s.loads() {
		counts = append(counts, n)
	}
	if len(counts) < b.Holders {
		counts = append(counts, 0)
	}
	add("spread", "tenants", float64(slices.Max(counts)-slices.Min(counts)))

	time.Sleep(2 * fleetTTL)
	for i := range min(b.Rounds, b.Holders-2) {
		before := s.opened()
		began = time.Now()
		if err := s.replica(fmt.Sprintf("r%d", i)).drain(ctx); err != nil {
			return err
		}
		add("drain", "s", time.Since(began).Seconds())
		time.Sleep(fleetTTL / 2)
		add("move/p99", "ms", p99(s.since(before), func(o opening) time.Duration { return o.gap }))
	}

	dies := func(figure, replica string, too func()) error {
		before, lost := s.opened(), s.loads()[replica]
		began = time.Now()
		s.replica(replica).cut()
		too()
		if err := s.await(ctx, before+lost); err != nil {
			return err
		}
		if lost > 0 {
			add(figure, "ms", p99(s.since(before), func(o opening) time.Duration { return o.at.Sub(began) }))
		}
		return nil
	}
	if err := dies("kill/p99", fmt.Sprintf("r%d", b.Holders-1), func() {}); err != nil || c.Kind == cluster.Etcd {
		return err
	}
	time.Sleep(2 * fleetTTL) // it has a planner for sure, and that one has tenants
	planner, err := s.planner(ctx)
	if err != nil {
		return err
	}
	leader, err := c.Leader()
	if err != nil {
		return err
	}
	return dies("kill-planner-and-leader/p99", planner, func() { c.Kill(leader) })
}

// planner returns the replica that plans.
func (s *tenancy) planner(ctx context.Context) (string, error) {
	c, err := client.Dial(client.Config{Addrs: s.cluster.Addrs})
	if err != nil {
		return "", err
	}
	defer c.Close()
	status, err := fleets.ReadStatus(ctx, c, s.name)
	if err != nil {
		return "", err
	}
	for _, r := range status.Replicas {
		if r.Plans {
			return r.Replica, nil
		}
	}
	return "", errors.New("no replica plans")
}

// rollingFleet restarts a fleet of ten replicas, one after the other.
func (b *Bench) rollingFleet(ctx context.Context, c *cluster.Cluster) error {
	const replicas, quiet = 10, 15 * time.Second // longer than one restart takes
	s := newTenancy(c, "rolling", b.Leases/100, quiet)
	defer s.end()
	for i := range replicas {
		if err := s.join(ctx, fmt.Sprintf("r%d", i)); err != nil {
			return err
		}
	}
	if err := s.await(ctx, len(s.tenants)); err != nil {
		return err
	}
	time.Sleep(quiet + fleetTTL)
	before := s.opened()
	var asked, failed atomic.Int64
	loading, stop := context.WithCancel(ctx)
	defer stop()
	var load sync.WaitGroup
	for range 8 {
		load.Go(func() {
			for loading.Err() == nil {
				recorder := httptest.NewRecorder()
				s.ask(fmt.Sprintf("r%d", rand.IntN(replicas)), recorder, httptest.NewRequest("GET", "/"+s.tenants[rand.IntN(len(s.tenants))], nil))
				asked.Add(1)
				if recorder.Code != http.StatusOK {
					failed.Add(1)
				}
				time.Sleep(time.Millisecond)
			}
		})
	}
	for i := range replicas {
		name := fmt.Sprintf("r%d", i)
		old := s.replica(name)
		if err := old.drain(ctx); err != nil {
			return err
		}
		if err := s.join(ctx, name); err != nil {
			return err
		}
		old.running.Wait() // as http.Server.Shutdown does
		if err := old.close(); err != nil {
			return err
		}
	}
	time.Sleep(2*quiet + fleetTTL) // quiet again, and balanced
	stop()
	load.Wait()
	b.logf("fleet: %d requests while %d replicas were restarted, %d failed", asked.Load(), replicas, failed.Load())
	b.Results.Add("fleet/rolling/moves", c.Kind, "a tenant", float64(s.opened()-before)/float64(len(s.tenants)))
	b.Results.Add("fleet/rolling/failed", c.Kind, "requests", float64(failed.Load()))
	return nil
}

// planner measures the planner by itself, by the benchmarks of package fleet: how long a plan takes at full
// size, and how many tenants it moves within an hour of steady load whose weights are listed a little different
// each minute. A fleet can't wait for so long.
func (b *Bench) planner(ctx context.Context) error {
	args := []string{"test", "-run", "^$", "-bench", "^Benchmark(Plan|NoisyHour)$", "./internal/fleet/placement", "./internal/fleet/planner"}
	if b.Leases < Full().Leases {
		args = append(args, "-short")
	}
	test := exec.CommandContext(ctx, "go", args...)
	test.Dir = ".." // this one is started in bench/, by go run
	out, err := test.CombinedOutput()
	fields := strings.Fields(string(out))
	before := func(unit string) float64 {
		if i := slices.Index(fields, unit); i > 0 {
			value, failed := strconv.ParseFloat(fields[i-1], 64)
			err = errors.Join(err, failed)
			return value
		}
		err = errors.Join(err, fmt.Errorf("it says nothing in %s", unit))
		return 0
	}
	plan, moves := before("ns/op"), before("moves") // the first one's time
	if err != nil {
		return fmt.Errorf("go %s: %w\n%s", strings.Join(args, " "), err, out)
	}
	b.Results.Add("fleet/plan/100k", contender.Tenure, "ms", plan/1e6)
	b.Results.Add("fleet/steady/moves", contender.Tenure, "tenants", moves)
	return nil
}

// willOfReplica kills a replica that package lastwill watches over, in a process of
// its own, while its host lives.
func (b *Bench) willOfReplica(ctx context.Context, c *cluster.Cluster) error {
	s := newTenancy(c, "will", b.Leases/100, time.Second)
	defer s.end()
	if err := s.join(ctx, "r0"); err != nil {
		return err
	}
	p, err := startService([]string{strings.Join(c.Addrs, ","), s.name, fmt.Sprint(len(s.tenants))})
	if err != nil {
		return err
	}
	defer p.end()
	if err := p.awaitHeld(); err != nil { // it has its part
		return err
	}
	if err := s.join(ctx, "r1"); err != nil {
		return err
	}
	time.Sleep(fleetTTL)
	loads := s.loads()
	lost := len(s.tenants) - loads["r0"] - loads["r1"]
	before, began := s.opened(), time.Now()
	_ = unix.Kill(p.service, unix.SIGKILL)
	if err := s.await(ctx, before+lost); err != nil {
		return err
	}
	b.Results.Add("fleet/kill-last-will/p99", c.Kind, "ms", p99(s.since(before), func(o opening) time.Duration { return o.at.Sub(began) }))
	return nil
}

// fleetService is a replica in a process of its own. It returns when it serves a
// part of the tenants.
func fleetService(ctx context.Context, addrs []string, name string, tenants int) error {
	s := newTenancy(&cluster.Cluster{Kind: cluster.Tenure, Addrs: addrs}, name, tenants, time.Second)
	if err := s.join(ctx, "crashes"); err != nil {
		return err
	}
	return s.await(ctx, tenants/3)
}
