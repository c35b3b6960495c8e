package integration

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	_ "github.com/lib/pq"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

// until fails all calls after the deadline, in a way that a Store does not retry.
func until(deadline time.Time, b durable.Backend) durable.Backend {
	return scenario.Intercepted{Backend: b, Around: func(_ string, call func() error) error {
		if time.Now().After(deadline) {
			return context.Canceled
		}
		return call()
	}}
}

// Two stores in different schemas share four server connections. With a driver's default
// settings the pooler mixes up their statements, which may cause errors but no damage.
func TestPgBouncer(t *testing.T) {
	for _, client := range []struct {
		driver, options string
		works           bool
	}{
		{"pgx", "default_query_exec_mode=exec", true},
		{"postgres", "binary_parameters=yes", true},
		{"pgx", "", false},
		{"pgx", "default_query_exec_mode=describe_exec", false},
		{"postgres", "", false},
	} {
		t.Run(client.driver+" "+client.options, func(t *testing.T) {
			db, err := sql.Open(client.driver, setting(t, "DURABLE_PGBOUNCER")+" "+client.options)
			must(t, err)
			defer db.Close()
			db.SetMaxIdleConns(16)
			direct, schemas := connect(t, setting(t, "DURABLE_POSTGRES")), []string{rand.Text(), rand.Text()}
			deadline := time.Now().Add(time.Minute)
			if !client.works {
				deadline = time.Now().Add(time.Second)
			}
			pooled := []durable.Backend{durable.PostgresIn(db, schemas[0]), durable.PostgresIn(db, schemas[1])}
			histories, errs := make([]*scenario.History, 12), make([]error, 12)
			var tenants sync.WaitGroup
			for i := range histories {
				histories[i] = scenario.New(t)
				b := until(deadline, pooled[i%2])
				tenants.Go(func() {
					for epoch := range uint64(4) {
						errs[i] = errors.Join(errs[i], histories[i].Run(b, epoch+1, "oaaca"))
					}
				})
			}
			tenants.Wait()
			if err := errors.Join(errs...); client.works && err != nil {
				t.Error(err)
			}
			for i, history := range histories {
				history.Verify(durable.PostgresIn(direct, schemas[i%2]))
			}
			for _, schema := range schemas {
				if n := exec(t, direct, fmt.Sprintf(`SELECT FROM "%s".tenure_objects WHERE name ~ '^(log|snap)-'`, schema)); n > 0 {
					t.Errorf("%d objects belong to no key of their schema", n)
				}
			}
		})
	}
}
