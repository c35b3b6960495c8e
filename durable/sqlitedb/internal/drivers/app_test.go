package drivers

import (
	"bufio"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"testing"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
	"example.com/tenure/durable/sqlitedb"
	"example.com/tenure/holder"
)

const (
	key     = "k"
	process = "process" // the sqlite3 program
)

var (
	must  = scenario.Must
	kinds = []string{"modernc", "mattn", "ncruces", process}
)

func forEachKind(t *testing.T, test func(t *testing.T, kind string)) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			test(t, kind)
		})
	}
}

// An app is one connection of some SQLite library.
type app struct {
	exec  func(script string) error
	close func() // kills a process
}

// openNcruces is set where the libraries are linked.
var openNcruces func(t testing.TB, path string) app

// connect takes a path, which may be followed by URI parameters.
func connect(t testing.TB, kind, path string) (a app) {
	t.Helper()
	switch kind {
	case "ncruces":
		a = openNcruces(t, path)
	case process:
		a = startProcess(t, path)
	default:
		db := pool(t, kind, path)
		a = app{func(script string) error { _, err := db.Exec(script); return err }, func() { db.Close() }}
	}
	t.Cleanup(a.close)
	return a
}

func pool(t testing.TB, kind, path string) *sql.DB {
	t.Helper()
	db, err := sql.Open(map[string]string{"modernc": "sqlite", "mattn": "sqlite3"}[kind], "file:"+path)
	must(t, err)
	db.SetMaxOpenConns(1)
	return db
}

func startProcess(t testing.TB, path string) app {
	cmd := exec.Command("sqlite3", "-batch", "file:"+path)
	in, err := cmd.StdinPipe()
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	cmd.Stderr = cmd.Stdout
	must(t, cmd.Start())
	lines := bufio.NewScanner(out)
	return app{
		exec: func(script string) (err error) {
			fmt.Fprintf(in, "%s;\n.print done\n", script)
			for lines.Scan() {
				if line := lines.Text(); line == "done" {
					return err
				} else if strings.Contains(strings.ToLower(line), "error") {
					err = errors.New(line)
				}
			}
			return io.ErrUnexpectedEOF
		},
		close: func() { cmd.Process.Kill(); cmd.Wait() },
	}
}

// query returns the first column of the first row, on a new connection.
func query(t testing.TB, path, statement string) (value string) {
	t.Helper()
	db := pool(t, "mattn", path)
	defer db.Close()
	must(t, db.QueryRow(statement).Scan(&value))
	return value
}

func wantRows(t testing.TB, path string, want int) {
	t.Helper()
	if got := query(t, path, "SELECT count(*) || ' ' || (SELECT * FROM pragma_integrity_check) FROM t"); got != fmt.Sprint(want, " ok") {
		t.Fatalf("rows and integrity: %.200s; want %d ok", got, want)
	}
}

// A world is a backend and the leases that its replicas have had.
type world struct {
	t       testing.TB
	backend durable.Backend
	epoch   uint64
}

func newWorld(t testing.TB) *world { return &world{t: t, backend: durable.Dir(t.TempDir())} }

func (w *world) lease() *holder.Lease {
	w.epoch++
	return scenario.Lease(w.t, w.epoch)
}

func (w *world) replica(config sqlitedb.Config) *sqlitedb.Store {
	w.t.Helper()
	config.Dir = w.t.TempDir()
	s, err := sqlitedb.New(durable.New(w.backend), config)
	must(w.t, err)
	w.t.Cleanup(func() { s.Close() })
	return s
}

func (w *world) open(s *sqlitedb.Store) *sqlitedb.DB {
	w.t.Helper()
	d, err := s.Open(w.t.Context(), key, w.lease(), sqlitedb.Options{Create: true})
	must(w.t, err)
	return d
}

// takeOver opens the key on a new replica, as after a crash of its owner.
func (w *world) takeOver() string { return w.open(w.replica(sqlitedb.Config{})).Path() }

// fill inserts rows of random bytes into table t.
func fill(rows, size int) string {
	return fmt.Sprintf("WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM c WHERE i < %d) INSERT INTO t SELECT randomblob(%d) FROM c;", rows, size)
}
