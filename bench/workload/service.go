package workload

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	random "math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"example.com/tenure/bench/cluster"
	"example.com/tenure/bench/internal/replica"
)

const (
	notesPerTenant = 10
	hotNotes       = 1000 // enough that the peer's writers rarely wait for a row
	serviceCallers = 256
)

// A notesService is three replicas that serve the API of examples/notes.
type notesService struct {
	replicas
	name     string
	nodes    []string
	database string // the URL of its PostgreSQL, if it uses that
	hasStore bool
}

// request sends a request to a random replica, as a load balancer does.
func (s notesService) request(ctx context.Context, method, path string) error {
	body := ""
	if method == http.MethodPut {
		body = requestBody
	}
	_, err := fetch(ctx, method, "http://"+s.replicas[random.IntN(len(s.replicas))].Addr+"/notes/"+path, body)
	return err
}

// backendRequests returns how many calls the replicas have made to their store.
func (s notesService) backendRequests(ctx context.Context) (float64, error) {
	if !s.hasStore {
		return 0, nil
	}
	return scrape(ctx, "tenure_store_request_seconds_count", s.replicas[0].Addr, s.replicas[1].Addr, s.replicas[2].Addr)
}

// databaseCPU returns the CPU time of each PostgreSQL process, by its ID. It needs Linux.
func (s notesService) databaseCPU(ctx context.Context) (map[int]time.Duration, error) {
	if s.database == "" {
		return nil, nil
	}
	conn, err := pgx.Connect(ctx, s.database)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	rows, _ := conn.Query(ctx, "SELECT pid FROM pg_stat_activity WHERE pid <> pg_backend_pid()") // CollectRows returns the error
	pids, err := pgx.CollectRows(rows, pgx.RowTo[int])
	used := make(map[int]time.Duration)
	for _, pid := range pids {
		if text, err := os.ReadFile(fmt.Sprintf("/proc/%d/schedstat", pid)); err == nil { // it may have exited
			var running time.Duration
			if _, err := fmt.Sscan(string(text), &running); err != nil {
				return nil, err
			}
			used[pid] = running
		}
	}
	return used, err
}

// fill writes the notes of n tenants, one tenant at a time in each caller.
func (s notesService) fill(ctx context.Context, n int) error {
	return inParallel(n, func(tenant int) (err error) {
		for id := 0; id < notesPerTenant && err == nil; id++ {
			err = s.request(ctx, http.MethodPut, fmt.Sprintf("t%d/%d", tenant, id))
		}
		return err
	})
}

// inParallel calls work for 0 to n-1 from 64 goroutines.
func inParallel(n int, work func(i int) error) error {
	errs := make([]error, 64)
	var next atomic.Int64
	var workers sync.WaitGroup
	for w := range errs {
		workers.Go(func() {
			for i := int(next.Add(1)) - 1; i < n && errs[w] == nil; i = int(next.Add(1)) - 1 {
				errs[w] = work(i)
			}
		})
	}
	workers.Wait()
	return errors.Join(errs...)
}

// service compares the notes service on each store with a stateless service on the same
// PostgreSQL. The servers are those of .ci/servers.
func (b *Bench) service(ctx context.Context) error {
	if os.Getenv("DURABLE_POSTGRES") == "" || os.Getenv("DURABLE_S3") == "" {
		return errors.New("DURABLE_POSTGRES and DURABLE_S3 are not set: start the benchmark with bench/with-servers")
	}
	// Services of one group run in alternating turns.
	for _, group := range [][]string{{"stateless", "postgres", "postgres-local-reads"}, {"files"}, {"s3"}} {
		if err := b.serviceRates(ctx, b.only(group...)); err != nil {
			return err
		}
	}
	for _, name := range b.only("files", "postgres", "s3") {
		if err := b.serviceWakes(ctx, name); err != nil {
			return fmt.Errorf("wakes on %s: %w", name, err)
		}
	}
	return nil
}

// startNotes starts a service on a new, empty store.
func (b *Bench) startNotes(ctx context.Context, name string, idle time.Duration) (s notesService, err error) {
	unique := "s" + strings.ToLower(rand.Text())
	spec := replica.Spec{System: replica.Notes, Fleet: "notes", Dir: filepath.Join(b.Dir, unique), Idle: idle}
	switch name {
	case "files":
	case "alarms":
		spec.System = replica.NotesAlarms
	case "s3":
		spec.Store = "s3://durable/" + unique + "?endpoint=" + os.Getenv("DURABLE_S3")
	default:
		// No pooler is in between, so both the peer and Tenure use prepared statements.
		spec.Store = os.Getenv("DURABLE_POSTGRES") + "&default_query_exec_mode=cache_statement&search_path=" + unique
		s.database = spec.Store
		err = execSQL(ctx, spec.Store, "CREATE SCHEMA "+unique+";"+replica.StatelessTable)
	}
	if err != nil {
		return s, err
	}
	switch name {
	case "stateless":
		spec.System = replica.Stateless
	case "postgres-local-reads":
		spec.System = replica.NotesLocalReads
	}
	if spec.Servers, err = cluster.FreeAddrs(3); err != nil {
		return s, err
	}
	s.name, s.nodes, s.hasStore = name, spec.Servers, spec.System != replica.Stateless
	s.replicas, err = startReplicas(3, spec)
	return s, err
}

func execSQL(ctx context.Context, url, statements string) error {
	conn, err := pgx.Connect(ctx, url)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	_, err = conn.Exec(ctx, statements)
	return err
}

// serviceRates measures requests for awake tenants. Ratios are to the first service.
func (b *Bench) serviceRates(ctx context.Context, names []string) error {
	tenants := b.Leases / 100
	var services []notesService
	for _, name := range names {
		s, err := b.startNotes(ctx, name, time.Hour)
		if err != nil {
			return fmt.Errorf("start %s: %w", name, err)
		}
		defer s.kill()
		if err := s.fill(ctx, tenants); err != nil {
			return fmt.Errorf("fill %s: %w", name, err)
		}
		services = append(services, s)
	}
	operations := map[string]func() (method, path string){
		"service/write": func() (string, string) {
			return http.MethodPut, fmt.Sprintf("t%d/%d", random.IntN(tenants), random.IntN(notesPerTenant))
		},
		"service/write-hot": func() (string, string) { return http.MethodPut, fmt.Sprint("hot/", random.IntN(hotNotes)) },
		"service/read":      func() (string, string) { return http.MethodGet, fmt.Sprint("t", random.IntN(tenants)) },
		"service/read-hot":  func() (string, string) { return http.MethodGet, "t0" },
	}
	for _, name := range slices.Sorted(maps.Keys(operations)) {
		for round := range b.Rounds {
			var baseline float64
			for i, s := range services {
				if round == 0 {
					if err := b.profileReplicas(filepath.Base(name)+"-"+s.name, s.replicas); err != nil {
						return err
					}
				}
				rate, err := b.measureNotes(ctx, s, load{name: name, callers: serviceCallers, duration: b.Cycle, request: func() error {
					method, path := operations[name]()
					return s.request(ctx, method, path)
				}})
				if err != nil {
					return err
				}
				if i == 0 {
					baseline = rate
				} else {
					b.Results.Add(name+"/vs-"+services[0].name, s.name, "times", rate/baseline)
				}
			}
		}
	}
	return nil
}

// measureNotes records a load, and its backend requests and database CPU time per operation.
func (b *Bench) measureNotes(ctx context.Context, s notesService, l load) (rate float64, _ error) {
	l.system, l.servers = s.name, s.replicas
	before, errBefore := s.backendRequests(ctx)
	cpuBefore, errCPUBefore := s.databaseCPU(ctx)
	count, rate, err := b.measure(l)
	cpuAfter, errCPUAfter := s.databaseCPU(ctx)
	after, errAfter := s.backendRequests(ctx)
	if err = errors.Join(errBefore, errCPUBefore, err, errCPUAfter, errAfter); err != nil {
		return 0, err
	}
	if s.hasStore {
		b.Results.Add(l.name+"/backend-requests", s.name, "per operation", (after-before)/float64(count))
	}
	if len(cpuAfter) > 0 {
		var used time.Duration
		for pid, after := range cpuAfter {
			used += after - cpuBefore[pid]
		}
		b.Results.Add(l.name+"/database-cpu", s.name, "µs", float64(used.Microseconds())/float64(count))
	}
	return rate, nil
}

// serviceWakes measures the first read of tenants that have data and are asleep.
func (b *Bench) serviceWakes(ctx context.Context, name string) error {
	tenants := b.Leases / 100
	s, err := b.startNotes(ctx, name, b.Cycle)
	if err != nil {
		return err
	}
	defer s.kill()
	if err := s.fill(ctx, tenants); err != nil {
		return err
	}
	wake := func(tenant int) error { return s.request(ctx, http.MethodGet, fmt.Sprint("t", tenant)) }
	for range min(b.Rounds, 3) {
		if err := s.await(ctx, func(u replica.Usage) bool { return u.Open == 0 }); err != nil {
			return err
		}
		var latencies []time.Duration
		for tenant := range min(b.Trials, tenants-1) {
			began := time.Now()
			if err := wake(tenant); err != nil {
				return err
			}
			latencies = append(latencies, time.Since(began))
		}
		rest := tenants - len(latencies)
		before, errBefore := s.backendRequests(ctx)
		began := time.Now()
		err := inParallel(rest, func(i int) error { return wake(len(latencies) + i) })
		took := time.Since(began)
		after, errAfter := s.backendRequests(ctx)
		if err := errors.Join(errBefore, err, errAfter); err != nil {
			return err
		}
		b.Results.Add("service/wake/1/p50", name, "ms", milliseconds(middle(latencies)))
		b.Results.Add("service/wake/64", name, "1/s", float64(rest)/took.Seconds())
		b.Results.Add("service/wake/backend-requests", name, "per operation", (after-before)/float64(rest))
	}
	return nil
}
