package main

import (
	"context"
	"crypto/rand"
	"database/sql"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure/durable/internal/scenario"
	"example.com/tenure/internal/freeport"
)

var must = scenario.Must

// A site is an empty database with the service's tables.
type site struct {
	*testing.T
	url, schema, seed string
	db                *sql.DB
}

func newSite(t *testing.T) *site {
	server := os.Getenv("DURABLE_POSTGRES")
	if server == "" {
		t.Skip("DURABLE_POSTGRES is not set; run .ci/checks/durable")
	}
	t.Parallel()
	s := &site{T: t, schema: "s" + strings.ToLower(rand.Text()), seed: freeport.For(t)}
	s.url = server + "&search_path=" + s.schema
	var err error
	s.db, err = sql.Open("pgx", s.url)
	must(t, err)
	t.Cleanup(func() { s.db.Close() })
	tables, err := os.ReadFile("schema.sql")
	must(t, err)
	s.exec("CREATE SCHEMA " + s.schema + ";" + string(tables))
	return s
}

func (s *site) exec(statement string) {
	s.Helper()
	_, err := s.db.Exec(statement)
	must(s, err)
}

func (s *site) await(what string, done func() bool) {
	s.Helper()
	for deadline := time.Now().Add(2 * time.Minute); !done(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			s.Fatalf("timed out waiting for %s", what)
		}
	}
}

func (s *site) holds(query string) (result bool) {
	must(s, s.db.QueryRow(query).Scan(&result))
	return result
}

// start returns once a new replica is ready.
func (s *site) start(listen string) (a *app, stop func()) {
	a = &app{dbURL: s.url, storeURL: s.url + "&schema=tenure_" + s.schema, httpAddr: freeport.For(s), dataDir: s.TempDir(), seeds: s.seed, listen: listen}
	ctx, cancel := context.WithCancel(s.Context())
	exited := make(chan error, 1)
	go func() { exited <- a.run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		must(s, <-exited)
	})
	s.Cleanup(stop)
	s.await("readiness", func() bool {
		status, _ := a.fetch(ctx, "GET", "/-/ready")
		return status == http.StatusOK
	})
	return a, stop
}

// fetch returns the status 0 if there is no response.
func (a *app) fetch(ctx context.Context, method, path string) (status int, body string) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	request, _ := http.NewRequestWithContext(ctx, method, "http://"+a.httpAddr+path, nil)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, err.Error()
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return response.StatusCode, string(text)
}

func (s *site) expect(a *app, method, path string, status int, body string) {
	s.Helper()
	if got, text := a.fetch(s.Context(), method, path); got != status || status == http.StatusOK && text != body {
		s.Fatalf("%s %s: %d %q, want %d %q", method, path, got, text, status, body)
	}
}

func TestEveryReplicaServesEveryAccount(t *testing.T) {
	s := newSite(t)
	first, stopFirst := s.start(s.seed)
	s.expect(first, "POST", "/ann/apples", 200, "")
	second, _ := s.start(freeport.For(t))
	s.expect(second, "POST", "/ann/pears", 200, "")
	s.expect(first, "GET", "/ann", 200, "apples\npears\n")
	stopFirst()
	s.expect(second, "GET", "/ann", 200, "apples\npears\n")
	if _, text := second.fetch(t.Context(), "GET", "/-/metrics"); !strings.Contains(text, "\ntenure_fleet_requests_total") {
		t.Errorf("the service's metrics lack those of the fleet:\n%s", text)
	}
	if !s.holds("SELECT count(*) = 2 FROM pg_tables WHERE schemaname = current_schema()") {
		t.Error("Tenure has added tables to the service's schema")
	}
}

func TestWriteOfAFormerOwnerIsRefused(t *testing.T) {
	s := newSite(t)
	a, _ := s.start(s.seed)
	s.expect(a, "POST", "/ann/apples", 200, "")
	s.exec("UPDATE account SET epoch = epoch + 1000000") // as a successor does
	s.expect(a, "POST", "/ann/pears", http.StatusServiceUnavailable, "")
	if !s.holds("SELECT count(*) = 1 FROM item") {
		t.Error("the write was stored")
	}
}

// The client leaves during a slow commit, which then succeeds although it was cancelled. PostgreSQL
// signals both the backend and its process group, so one cancellation can arrive twice.
func TestAbandonedWriteReachesTheCache(t *testing.T) {
	s := newSite(t)
	a, _ := s.start(s.seed)
	s.expect(a, "POST", "/ann/apples", 200, "")
	s.exec(`CREATE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
			BEGIN
				PERFORM pg_sleep(10);
			EXCEPTION WHEN query_canceled THEN
				PERFORM pg_sleep(0.2);
			END;
			RETURN NULL;
		EXCEPTION WHEN query_canceled THEN
			PERFORM pg_sleep(0.2);
			RETURN NULL;
		END $$;
		CREATE CONSTRAINT TRIGGER linger AFTER INSERT ON item INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION linger()`)
	ctx, leave := context.WithCancel(t.Context())
	defer leave()
	go a.fetch(ctx, "POST", "/ann/pears")
	s.await("the commit", func() bool {
		return s.holds("SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query LIKE 'INSERT INTO item%'")
	})
	leave()
	s.await("the row", func() bool { return s.holds("SELECT count(*) = 2 FROM item") })
	var items string
	s.await("a response", func() bool {
		var status int
		status, items = a.fetch(t.Context(), "GET", "/ann")
		return status == http.StatusOK
	})
	if items != "apples\npears\n" {
		t.Errorf("the cache has %q", items)
	}
}
