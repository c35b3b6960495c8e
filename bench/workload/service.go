package workload

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"hash/crc32"
	random "math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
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

func (b *Bench) serviceTenants() int { return b.Leases / 100 }

// A notesService is three replicas that serve the API of examples/notes, or that of posts.
type notesService struct {
	replicas
	name     string
	nodes    []string
	database string // the URL of its PostgreSQL, if it uses that
	hasStore bool
	routed   bool              // callers choose the replica by a hash of the tenant, and not at random
	body     func() string     // of a PUT
	owners   map[string]string // each tenant's address, if callers know it
}

// request is send with the usual body.
func (s notesService) request(ctx context.Context, method, path string) error {
	if method == http.MethodPut {
		return s.send(ctx, method, path, s.body())
	}
	return s.send(ctx, method, path, "")
}

// send sends a request to the replica that a load balancer would choose.
func (s notesService) send(ctx context.Context, method, path, body string) error {
	tenant, _, _ := strings.Cut(path, "/")
	_, err := fetch(ctx, method, "http://"+s.addrFor(tenant)+"/notes/"+path, body)
	return err
}

func (s notesService) addrFor(tenant string) string {
	switch {
	case s.owners != nil:
		return s.owners[tenant]
	case s.routed:
		return s.replicas[int(crc32.ChecksumIEEE([]byte(tenant)))%len(s.replicas)].Addr
	}
	return s.replicas[random.IntN(len(s.replicas))].Addr
}

// metric returns the sum of a metric over the replicas, or 0 for a service without Tenure.
func (s notesService) metric(ctx context.Context, name string) (float64, error) {
	if !s.hasStore {
		return 0, nil
	}
	return scrape(ctx, name, s.replicas[0].Addr, s.replicas[1].Addr, s.replicas[2].Addr)
}

// backendRequests returns how many calls the replicas have made to their store.
func (s notesService) backendRequests(ctx context.Context) (float64, error) {
	return s.metric(ctx, "tenure_store_request_seconds_count")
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

var errNoServers = errors.New("DURABLE_POSTGRES and DURABLE_S3 are not set: start the benchmark with bench/with-servers")

// stores measures the notes service on files and S3, and wakes on each store. The servers
// are those of .ci/servers.
func (b *Bench) stores(ctx context.Context) error {
	if os.Getenv("DURABLE_POSTGRES") == "" || os.Getenv("DURABLE_S3") == "" {
		return errNoServers
	}
	for _, name := range b.only("files", "s3") {
		write, hotWrite, read, hotRead := b.operations()
		if err := b.compareNotes(ctx, "stores/", 0, []string{name}, write, hotWrite, read, hotRead); err != nil {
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
func (b *Bench) startNotes(ctx context.Context, name string, spec replica.Spec) (s notesService, err error) {
	unique := "s" + strings.ToLower(rand.Text())
	spec.System, spec.Fleet, spec.Dir = replica.Notes, "notes", filepath.Join(b.Dir, unique)
	if spec.Driver != "" {
		spec.System = replica.App
	}
	s.body = func() string { return requestBody }
	switch name {
	case "files":
	case "empty":
		spec.System = replica.Empty
	case "alarms":
		spec.System = replica.NotesAlarms
	case "s3":
		spec.Store = "s3://durable/" + unique + "?endpoint=" + os.Getenv("DURABLE_S3")
	default:
		// No pooler is in between, so both the peer and Tenure use prepared statements.
		spec.Store = os.Getenv("DURABLE_POSTGRES") + "&search_path=" + unique
		s.database = spec.Store
		err = execSQL(ctx, spec.Store, "CREATE SCHEMA "+unique+";"+replica.StatelessTables)
	}
	if err != nil {
		return s, err
	}
	switch name {
	case "stateless":
		spec.System = replica.Stateless
		err = execSQL(ctx, spec.Store, fmt.Sprintf(`INSERT INTO accounts SELECT 't' || t, id, %d FROM generate_series(0, %d) t, generate_series(0, %d) id; ANALYZE accounts`,
			replica.OpeningBalance, b.serviceTenants()-1, notesPerTenant-1))
	case "postgres-local-reads":
		spec.System = replica.NotesLocalReads
	}
	if err != nil {
		return s, err
	}
	if spec.Servers, err = cluster.FreeAddrs(3); err != nil {
		return s, err
	}
	s.name, s.nodes, s.hasStore = name, spec.Servers, spec.System != replica.Stateless && spec.System != replica.Empty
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

// measureNotes records a load, and its forwards, backend requests and database CPU time per operation.
func (b *Bench) measureNotes(ctx context.Context, s notesService, l load) (measurement, error) {
	const forwards = "tenure_fleet_forwards_total"
	l.system, l.servers = s.name, s.replicas
	forwardsBefore, errForwardsBefore := s.metric(ctx, forwards)
	before, errBefore := s.backendRequests(ctx)
	cpuBefore, errCPUBefore := s.databaseCPU(ctx)
	m, err := b.measure(l)
	cpuAfter, errCPUAfter := s.databaseCPU(ctx)
	after, errAfter := s.backendRequests(ctx)
	forwardsAfter, errForwardsAfter := s.metric(ctx, forwards)
	if err = errors.Join(errForwardsBefore, errBefore, errCPUBefore, err, errCPUAfter, errAfter, errForwardsAfter); err != nil {
		return m, err
	}
	if s.hasStore {
		b.Results.Add(l.name+"/forwarded", s.name, "per operation", (forwardsAfter-forwardsBefore)/float64(m.count))
		b.Results.Add(l.name+"/backend-requests", s.name, "per operation", (after-before)/float64(m.count))
	}
	if len(cpuAfter) > 0 {
		var used time.Duration
		for pid, after := range cpuAfter {
			used += after - cpuBefore[pid]
		}
		b.Results.Add(l.name+"/database-cpu", s.name, "µs", float64(used.Microseconds())/float64(m.count))
	}
	return m, nil
}

// serviceWakes measures the first read of tenants that have data and are asleep.
func (b *Bench) serviceWakes(ctx context.Context, name string) error {
	tenants := b.serviceTenants()
	s, err := b.startNotes(ctx, name, replica.Spec{Idle: b.Cycle})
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
		b.Results.Add("stores/wake/1/p50", name, "ms", milliseconds(middle(latencies)))
		b.Results.Add("stores/wake/64", name, "1/s", float64(rest)/took.Seconds())
		b.Results.Add("stores/wake/backend-requests", name, "per operation", (after-before)/float64(rest))
	}
	return nil
}
