package workload

import (
	"context"
	"fmt"
	random "math/rand/v2"
	"net/http"
	"os"
	"strings"
	"time"

	"example.com/tenure/bench/internal/replica"
)

const appCallers = 64

// sqliteDrivers has the name under which each system's driver registers itself.
var sqliteDrivers = map[string]string{"modernc": "sqlite", "mattn": "sqlite3"}

// An appComparison is a set of services that run at the same time.
type appComparison struct {
	prefix, store  string
	latency        time.Duration
	tenants        int
	routed, random []operation // by the way in which callers choose a replica
}

// app compares a service of package app with a stateless one on PostgreSQL.
func (b *Bench) app(ctx context.Context) error {
	if os.Getenv("DURABLE_POSTGRES") == "" {
		return errNoServers
	}
	tenants := b.serviceTenants()
	spread := func() string { return fmt.Sprintf("t%d/posts", random.IntN(tenants)) }
	hot := func() string { return "t0/posts" }
	routed := []operation{
		{"read", http.MethodGet, spread, appCallers},
		{"read-hot", http.MethodGet, hot, appCallers},
		{"write", http.MethodPut, spread, appCallers},
		{"write-hot", http.MethodPut, hot, appCallers},
		{"write-alone", http.MethodPut, hot, 1},
	}
	unrouted := []operation{{"write-random", http.MethodPut, spread, appCallers}}
	for _, c := range []appComparison{
		{prefix: "app/postgres/", store: "postgres", tenants: tenants, routed: routed, random: unrouted},
		{prefix: "app/files/", store: "files", tenants: tenants, routed: routed},
		{prefix: "app/postgres/1ms/", store: "postgres", latency: time.Millisecond, tenants: 1, routed: []operation{{"five-queries", http.MethodPost, hot, 1}}},
	} {
		if err := b.compareApps(ctx, c); err != nil {
			return err
		}
	}
	return nil
}

func (b *Bench) compareApps(ctx context.Context, c appComparison) error {
	var services []notesService
	for _, name := range b.only(stateless, "modernc", "mattn") {
		kind := c.store
		if name == stateless {
			kind = stateless
		}
		s, err := b.startNotes(ctx, kind, replica.Spec{Driver: sqliteDrivers[name], Idle: time.Hour, Affinity: true, Latency: c.latency})
		if err != nil {
			return fmt.Errorf("start %s: %w", name, err)
		}
		defer s.kill()
		s.name = name
		s.body = prose
		if err := s.fillPosts(ctx, c.tenants); err != nil {
			return fmt.Errorf("fill %s: %w", name, err)
		}
		if s.hasStore {
			s.owners, err = s.findOwners(ctx, c.tenants)
		}
		if err != nil {
			return fmt.Errorf("find the owners of %s: %w", name, err)
		}
		if err := b.recordMemory(c.prefix+"memory", s); err != nil {
			return err
		}
		services = append(services, s)
		if name == stateless && c.latency > 0 {
			s.name = statelessCTE
			services = append(services, s)
		}
	}
	run := func(operations []operation) error {
		for _, o := range operations {
			b.logf("%s%s", c.prefix, o.name)
			if err := b.takeTurns(ctx, c.prefix+o.name, o, services); err != nil {
				return err
			}
		}
		return nil
	}
	if err := run(c.routed); err != nil {
		return err
	}
	for i := range services {
		services[i].owners = nil
	}
	return run(c.random)
}

// fillPosts gives each tenant 20 to 275 posts, so that their last pages are filled to
// different degrees. It also reads them, which opens each tenant's second connection.
func (s notesService) fillPosts(ctx context.Context, tenants int) error {
	err := inParallel(tenants, func(i int) error {
		tenant := fmt.Sprint("t", i)
		if s.hasStore {
			if err := s.send(ctx, http.MethodPut, tenant, ""); err != nil {
				return err
			}
		}
		lines := make([]string, 20+i*37%256)
		for i := range lines {
			lines[i] = prose()
		}
		if err := s.send(ctx, http.MethodPut, tenant+"/posts", strings.Join(lines, "\n")); err != nil {
			return err
		}
		return s.request(ctx, http.MethodGet, tenant+"/posts")
	})
	if err != nil || s.hasStore {
		return err
	}
	return execSQL(ctx, s.database, "VACUUM ANALYZE post")
}

// findOwners saves waiting until affinity has moved the new tenants to their callers.
func (s notesService) findOwners(ctx context.Context, tenants int) (map[string]string, error) {
	owners := make(map[string]string)
	for i := range tenants {
		tenant := fmt.Sprint("t", i)
		addr, err := fetch(ctx, http.MethodGet, "http://"+s.addrFor(tenant)+"/notes/"+tenant+"/owner", "")
		if err != nil {
			return nil, err
		}
		owners[tenant] = addr
	}
	return owners, nil
}

// recordMemory records the resident memory of all replicas together.
func (b *Bench) recordMemory(name string, s notesService) error {
	total := 0
	for _, p := range s.replicas {
		resident, err := p.Resident()
		if err != nil {
			return err
		}
		total += resident
	}
	b.Results.Add(name, s.name, "MiB", float64(total>>20))
	return nil
}

// skewed returns a number below n, and prefers low ones.
func skewed(n int) int { return random.IntN(1 + random.IntN(n)) }

var vocabulary = func() (words [2000]string) {
	const letters = "etaoinshrdlcumwfgypbvk"
	for i := range words {
		for range 2 + random.IntN(7) {
			words[i] += string(letters[skewed(len(letters))])
		}
	}
	return words
}()

// prose returns 100 bytes that compress about as well as text. A repeated body would make
// SQLite's pages almost free to store.
func prose() string {
	text := make([]byte, 0, 112)
	for len(text) < 100 {
		text = append(text, vocabulary[skewed(1+random.IntN(len(vocabulary)))]...)
		text = append(text, ' ')
	}
	return string(text[:100])
}
