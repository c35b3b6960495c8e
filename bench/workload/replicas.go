package workload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/bench/cluster"
	"example.com/tenure/bench/internal/laps"
	"example.com/tenure/bench/internal/replica"
)

// replicas are the processes of one service.
type replicas []*replica.Process

func startReplicas(n int, spec replica.Spec) (replicas, error) {
	addrs, err := cluster.FreeAddrs(n)
	if err != nil {
		return nil, err
	}
	all, errs := make(replicas, n), make([]error, n)
	var starting sync.WaitGroup
	for i := range n {
		spec := spec
		spec.Addr, spec.Index = addrs[i], i
		starting.Go(func() { all[i], errs[i] = replica.Start(spec) })
	}
	starting.Wait()
	if err := errors.Join(errs...); err != nil {
		all.kill()
		return nil, err
	}
	return all, nil
}

func (all replicas) kill() {
	for _, p := range all {
		if p != nil {
			p.Kill()
		}
	}
}

// usage returns the sum over all replicas.
func (all replicas) usage() (sum replica.Usage, _ error) {
	for _, p := range all {
		u, err := p.Usage()
		if err != nil {
			return sum, err
		}
		sum.CPU, sum.Open, sum.Slow = sum.CPU+u.CPU, sum.Open+u.Open, sum.Slow+u.Slow
		sum.Allocations += u.Allocations
	}
	return sum, nil
}

// await polls until the replicas' usage satisfies done.
func (all replicas) await(ctx context.Context, done func(replica.Usage) bool) error {
	for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		if u, err := all.usage(); err != nil || done(u) {
			return err
		}
	}
	return ctx.Err()
}

func (all replicas) awaitOpen(ctx context.Context, tenants int) error {
	return all.await(ctx, func(u replica.Usage) bool { return u.Open >= tenants })
}

func (b *Bench) profileReplicas(name string, all replicas) (err error) {
	for i := 0; i < len(all) && b.Profiles != ""; i++ {
		err = errors.Join(err, all[i].Profile(filepath.Join(b.Profiles, fmt.Sprintf("%s-r%d.prof", name, i))))
	}
	return err
}

var (
	loadTransport = &http.Transport{MaxIdleConnsPerHost: 256}
	requestBody   = strings.Repeat("x", 100)
)

// fetch returns the body of a response with status 200 or 204.
func fetch(ctx context.Context, method, url, body string) (string, error) {
	r, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	response, err := loadTransport.RoundTrip(r)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK && response.StatusCode != http.StatusNoContent {
		return "", fmt.Errorf("%s: %s: %s", url, response.Status, text)
	}
	return string(text), err
}

// post calls a tenant and returns the name of the activation that responded.
func post(ctx context.Context, at *replica.Process, tenant string) (string, error) {
	return fetch(ctx, http.MethodPost, "http://"+at.Addr+"/t/"+tenant, requestBody)
}

// ownedBy returns the activations of those of the first n tenants that p serves.
func ownedBy(ctx context.Context, p *replica.Process, n int) (map[string]string, error) {
	owned := make(map[string]string)
	for i := range n {
		activation, err := post(ctx, p, replica.TenantName(i))
		if err != nil {
			return nil, err
		}
		if strings.HasPrefix(activation, p.Addr+"#") {
			owned[replica.TenantName(i)] = activation
		}
	}
	if len(owned) == 0 {
		return nil, fmt.Errorf("replica %s serves none of %d tenants", p.Addr, n)
	}
	return owned, nil
}

// scrape returns the sum of the series that start with prefix at the given addresses.
func scrape(ctx context.Context, prefix string, addrs ...string) (sum float64, _ error) {
	for _, addr := range addrs {
		text, err := fetch(ctx, http.MethodGet, "http://"+addr+"/metrics", "")
		if err != nil {
			return 0, err
		}
		if !strings.Contains(text, "\n"+prefix) {
			return 0, fmt.Errorf("%s has no metric %s", addr, prefix)
		}
		for line := range strings.SplitSeq(text, "\n") {
			if strings.HasPrefix(line, prefix) {
				value, err := strconv.ParseFloat(line[strings.LastIndexByte(line, ' ')+1:], 64)
				if err != nil {
					return 0, err
				}
				sum += value
			}
		}
	}
	return sum, nil
}

// A load is one measurement of concurrent requests.
type load struct {
	name, system string
	callers      int
	duration     time.Duration
	servers      replicas // whose CPU time is counted
	request      func() error
}

// A measurement describes the successful requests of a load.
type measurement struct {
	count  int
	rate   float64 // per second
	median time.Duration
	cpu    float64 // of the servers, in microseconds per request
}

// measure records a load's throughput, latency, failures, CPU time and allocations.
func (b *Bench) measure(l load) (measurement, error) {
	before, err := l.servers.usage()
	if err != nil {
		return measurement{}, err
	}
	latencies, errs := make([][]time.Duration, l.callers), make([]error, l.callers)
	var failed atomic.Int64
	var callers sync.WaitGroup
	began, ownCPU := time.Now(), cluster.ProcessorTime()
	for i := range l.callers {
		callers.Go(func() {
			for sent := began; sent.Sub(began) < l.duration; sent = time.Now() {
				if err := l.request(); err != nil {
					errs[i] = err
					failed.Add(1)
				} else {
					latencies[i] = append(latencies[i], time.Since(sent))
				}
			}
		})
	}
	callers.Wait()
	took, ownCPU := time.Since(began), cluster.ProcessorTime()-ownCPU
	after, err := l.servers.usage()
	all := slices.Concat(latencies...)
	if err != nil || len(all) == 0 {
		return measurement{}, fmt.Errorf("%s on %s: %w", l.name, l.system, errors.Join(err, errs[0]))
	}
	if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
		b.logf("%s on %s: %d requests failed, such as: %v", l.name, l.system, failed.Load(), errs[i])
	}
	slices.Sort(all)
	rate := float64(len(all)) / took.Seconds()
	cpu := float64((after.CPU - before.CPU).Microseconds()) / float64(len(all))
	b.Results.Add(l.name, l.system, "1/s", rate)
	b.Results.Add(l.name+"/p50", l.system, "ms", milliseconds(laps.Quantile(all, 0.5)))
	b.Results.Add(l.name+"/p99", l.system, "ms", milliseconds(laps.Quantile(all, 0.99)))
	b.Results.Add(l.name+"/replica-cpu", l.system, "µs", cpu)
	b.Results.Add(l.name+"/replica-allocations", l.system, "per operation", float64(after.Allocations-before.Allocations)/float64(len(all)))
	b.Results.Add(l.name+"/client-cpu", l.system, "µs", float64(ownCPU.Microseconds())/float64(len(all)))
	b.Results.Add(l.name+"/failed", l.system, "requests", float64(failed.Load()))
	return measurement{len(all), rate, laps.Quantile(all, 0.5), cpu}, nil
}

// compareLoads runs loads in many short turns, so that noise affects them equally,
// and records the throughput and the CPU time of the first as a multiple of each other one's.
func (b *Bench) compareLoads(loads ...load) error {
	const turnsPerRound = 3
	for turn := range b.Rounds * turnsPerRound {
		results := make([]measurement, len(loads))
		for n := range loads {
			i := (n + turn) % len(loads)
			loads[i].duration = b.Cycle / (2 * turnsPerRound)
			m, err := b.measure(loads[i])
			if err != nil {
				return err
			}
			results[i] = m
		}
		for i := 1; i < len(loads); i++ {
			b.Results.Add(loads[0].name+"/vs-"+loads[i].system, loads[0].system, "times", results[0].rate/results[i].rate)
			b.Results.Add(loads[0].name+"/cpu-over-"+loads[i].system, loads[0].system, "times as long", results[0].cpu/results[i].cpu)
		}
	}
	return nil
}
