package workload

import (
	"context"
	"fmt"
	random "math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"example.com/tenure/bench/internal/replica"
)

// The peers, against which the other systems get ratios.
const (
	stateless    = "stateless"
	statelessCTE = "stateless-cte" // the same processes, with a transaction in one statement
)

// An operation is one kind of request to the notes service.
type operation struct {
	name    string
	method  string
	path    func() string
	callers int
}

// alone returns the operation with one caller, for its latency.
func (o operation) alone() operation {
	o.name, o.callers = o.name+"-alone", 1
	return o
}

func (b *Bench) operations() (write, hotWrite, read, hotRead operation) {
	tenant := func() string { return fmt.Sprint("t", random.IntN(b.serviceTenants())) }
	return operation{"write", http.MethodPut, func() string { return fmt.Sprint(tenant(), "/", random.IntN(notesPerTenant)) }, serviceCallers},
		operation{"write-hot", http.MethodPut, func() string { return fmt.Sprint("hot/", random.IntN(hotNotes)) }, serviceCallers},
		operation{"read", http.MethodGet, tenant, serviceCallers},
		operation{"read-hot", http.MethodGet, func() string { return "t0" }, serviceCallers}
}

// service compares the notes service with a stateless one on the same PostgreSQL, first on
// loopback and then with latency to the database and between replicas.
func (b *Bench) service(ctx context.Context) error {
	if os.Getenv("DURABLE_POSTGRES") == "" {
		return errNoServers
	}
	write, hotWrite, read, hotRead := b.operations()
	debit := operation{"transaction", http.MethodPost, func() string { return write.path() + "/debit" }, serviceCallers}
	hotDebit := operation{"transaction-hot", http.MethodPost, func() string { return fmt.Sprintf("t1/%d/debit", random.IntN(notesPerTenant)) }, serviceCallers}
	err := b.compareNotes(ctx, "service/", 0, b.only(stateless, "empty", "postgres", "postgres-local-reads"), write, hotWrite, read, hotRead, debit, hotDebit)
	if err != nil {
		return err
	}
	return b.compareNotes(ctx, "service/1ms/", time.Millisecond, b.only(stateless, "postgres", "postgres-local-reads"),
		write, debit, hotDebit, write.alone(), debit.alone(), read.alone())
}

// compareNotes starts services, and runs each operation on their awake tenants.
func (b *Bench) compareNotes(ctx context.Context, prefix string, latency time.Duration, names []string, operations ...operation) error {
	var services []notesService
	for _, name := range names {
		s, err := b.startNotes(ctx, name, replica.Spec{Idle: time.Hour, Affinity: true, Latency: latency})
		if err != nil {
			return fmt.Errorf("start %s: %w", name, err)
		}
		defer s.kill()
		s.routed = true // so that each tenant wakes where routed callers will look for it
		if err := s.fill(ctx, b.serviceTenants()); err != nil {
			return fmt.Errorf("fill %s: %w", name, err)
		}
		if err := s.request(ctx, http.MethodPut, "hot/0"); err != nil {
			return fmt.Errorf("fill %s: %w", name, err)
		}
		services = append(services, s)
	}
	for _, o := range operations {
		b.logf("%s%s", prefix, o.name)
		if err := b.takeTurns(ctx, prefix+o.name, o, variants(services, o)); err != nil {
			return err
		}
	}
	return nil
}

// variants returns the ways in which the services are measured for an operation.
func variants(services []notesService, o operation) (all []notesService) {
	add := func(s notesService, name string, routed bool) {
		s.name, s.routed = name, routed
		all = append(all, s)
	}
	for _, s := range services {
		switch {
		case s.name == "postgres-local-reads" && o.method != http.MethodGet: // it differs only in reads
		case s.name == "empty" && o.method == http.MethodPost:
		case s.hasStore:
			add(s, s.name+"-random", false)
			add(s, s.name+"-routed", true)
		default:
			add(s, s.name, false)
			if s.name == stateless && o.method == http.MethodPost {
				add(s, statelessCTE, false)
			}
		}
	}
	return all
}

// takeTurns measures services in short turns, so that noise affects them equally, and
// records the ratios to the peers within each round.
func (b *Bench) takeTurns(ctx context.Context, name string, o operation, services []notesService) error {
	for round := range b.Rounds {
		results := make([]measurement, len(services))
		for turn := range services {
			i := (turn + round) % len(services)
			s, query := services[i], ""
			if s.name == statelessCTE {
				query = "?" + replica.CTEQuery
			}
			if round == 0 {
				if err := b.profileReplicas(strings.ReplaceAll(name, "/", "-")+"-"+s.name, s.replicas); err != nil {
					return err
				}
			}
			var err error
			results[i], err = b.measureNotes(ctx, s, load{name: name, callers: o.callers, duration: b.Cycle / 2, request: func() error {
				return s.request(ctx, o.method, o.path()+query)
			}})
			if err != nil {
				return err
			}
		}
		for _, peer := range []string{stateless, statelessCTE} {
			p := slices.IndexFunc(services, func(s notesService) bool { return s.name == peer })
			for i, s := range services {
				switch {
				case p < 0 || i == p || s.name == stateless:
				case o.callers == 1:
					b.Results.Add(name+"/p50-over-"+peer, s.name, "times as long", float64(results[i].median)/float64(results[p].median))
					fallthrough
				default:
					b.Results.Add(name+"/vs-"+peer, s.name, "times", results[i].rate/results[p].rate)
				}
			}
		}
	}
	return nil
}
