package apptest

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/app"
	"example.com/tenure/durable"
	"example.com/tenure/durable/sqlitedb"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

var driver = "sqlite3"

const (
	itemTable = `CREATE TABLE item (id TEXT)`
	insert    = `INSERT INTO item VALUES ('x')`
	countRows = `SELECT count(*) FROM item`
	countJobs = `SELECT count(*) FROM _tenure_jobs`
)

// A rig is an app in virtual time.
type rig struct {
	*testing.T
	*app.App
	skip  func(time.Duration)
	store string
}

func test(t *testing.T, body func(r *rig)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { body(&rig{T: t, App: app.New("f", driver, itemTable)}) })
}

// TempDir notes the first directory, which Test uses for the store.
func (r *rig) TempDir() string {
	dir := r.T.TempDir()
	r.store = cmp.Or(r.store, dir)
	return dir
}

// start runs the app with the tenants a and b.
func (r *rig) start() {
	r.skip = r.Test(r)
	r.ok(r.Create(r.Context(), "a"))
	r.ok(r.Create(r.Context(), "b"))
}

// adopt runs the app with a tenant a that has the database at path.
func (r *rig) adopt(path string) {
	r.skip = r.Test(r)
	files, err := sqlitedb.New(durable.New(durable.Dir(r.store)), sqlitedb.Config{Dir: r.TempDir()})
	r.ok(err)
	clock := tenure.MonotonicClock()
	h, err := holder.New(holder.Config{Store: holdertest.NewStore(clock), Replica: "importer", Clock: clock})
	r.ok(err)
	lease, err := h.Acquire(r.Context(), "f/t/a")
	r.ok(err)
	_, err = files.Open(r.Context(), "a", lease, sqlitedb.Options{Import: path})
	r.ok(cmp.Or(err, files.Close(), h.Close(r.Context())))
	r.ok(r.Create(r.Context(), "b")) // it uses up that epoch in the app's cluster
}

// database returns the path of a new database in which script has run.
func (r *rig) database(script string) string {
	path := filepath.Join(r.T.TempDir(), "x.db")
	db, err := sql.Open(driver, path)
	r.ok(err)
	_, err = db.Exec(script)
	r.ok(cmp.Or(err, db.Close()))
	return path
}

func (r *rig) ok(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *rig) want(what string, got, want any) {
	r.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		r.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func (r *rig) wantError(err error, text string) {
	r.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		r.Errorf("got the error %v, want one with %q", err, text)
	}
}

// request returns the status of a request that runs work.
func (r *rig) request(name string, work func(context.Context, *app.Tenant) error) int {
	w := httptest.NewRecorder()
	r.Handle(func(*http.Request) string { return name }, func(_ http.ResponseWriter, req *http.Request, t *app.Tenant) error {
		return work(req.Context(), t)
	}).ServeHTTP(w, httptest.NewRequest("POST", "/", nil))
	return w.Code
}

// write returns the error of a Write of tenant a.
func (r *rig) write(change func(*sql.Tx) error) (err error) {
	status := r.request("a", func(ctx context.Context, t *app.Tenant) error {
		err = t.Write(ctx, change)
		return nil
	})
	if err == nil && status != http.StatusOK {
		err = fmt.Errorf("status %d", status)
	}
	return err
}

// stored runs a query on what the next owner of tenant a would see after a crash.
func (r *rig) stored(query string) string {
	path := filepath.Join(r.TempDir(), "x.db")
	r.ok(sqlitedb.Export(r.Context(), durable.New(durable.Dir(r.store)), "a", path))
	db, err := sql.Open(driver, path)
	r.ok(err)
	defer db.Close()
	var text sql.NullString
	r.ok(db.QueryRow(query).Scan(&text))
	return text.String
}

func exec(query string) func(*sql.Tx) error {
	return func(tx *sql.Tx) error { _, err := tx.Exec(query); return err }
}

func scan(query string, into *string) func(*sql.Tx) error {
	return func(tx *sql.Tx) error { return tx.QueryRow(query).Scan(into) }
}

func nothing(context.Context, *app.Tenant) error { return nil }

func echo(_ context.Context, t *app.Tenant, in string) (string, error) { return t.Name + in, nil }

// A journal collects what concurrent jobs have seen.
type journal struct {
	mu      sync.Mutex
	entries []string
}

func (j *journal) add(format string, args ...any) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.entries = append(j.entries, fmt.Sprintf(format, args...))
}

func (j *journal) String() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return strings.Join(j.entries, " ")
}
