package drivers

import (
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
	"example.com/tenure/durable/sqlitedb"
)

var (
	seedFlag    = flag.Uint64("seed", 0, "of TestRandomTransactions; 0 picks one")
	tenuresFlag = flag.Int("tenures", 8, "of TestRandomTransactions")
)

// transaction returns the statements of transaction n, and others that change no row.
func transaction(r *rand.Rand, n int) (maintenance, statements string) {
	rows := func(count, size int) string {
		return fmt.Sprintf("WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM c WHERE i < %d) "+
			"INSERT OR REPLACE INTO t SELECT (i*7919 + %d) %% 1000, %d, printf('%d/%%d%%.*c', i, %d, 'x') FROM c;", count, r.IntN(1000), r.IntN(100), n, size)
	}
	statements = rows(1+r.IntN(8), 1+r.IntN(3000))
	switch x := r.IntN(100); {
	case n == 1:
		statements = "CREATE TABLE t(id INTEGER PRIMARY KEY, k, v); CREATE INDEX tk ON t(k); CREATE TABLE w(a PRIMARY KEY) WITHOUT ROWID;"
	case x < 1: // larger than a record
		statements = rows(80, 60000) + "DELETE FROM t WHERE length(v) > 50000 AND id % 16 > 0;"
	case x < 3:
		maintenance = fmt.Sprintf("PRAGMA auto_vacuum=%d; VACUUM;", r.IntN(2))
	case x < 7: // spills to the WAL
		maintenance = "PRAGMA cache_size=10; BEGIN;" + rows(60, 9000) + "ROLLBACK;"
	case x < 11:
		statements = "PRAGMA cache_size=10; SAVEPOINT s;" + rows(60, 9000) + "ROLLBACK TO s;" + statements
	case x < 23:
		maintenance = "PRAGMA busy_timeout=2; PRAGMA wal_checkpoint(" + []string{"PASSIVE", "FULL", "RESTART", "TRUNCATE"}[x%4] + ");"
	case x < 28:
		maintenance = fmt.Sprintf("PRAGMA wal_autocheckpoint=%d; PRAGMA journal_size_limit=%d;", []int{1, 5, 50, 1000}[r.IntN(4)], r.IntN(2)-1)
	case x < 32:
		statements = fmt.Sprintf("DROP INDEX tk; DELETE FROM t WHERE k %% 3 = %d; CREATE INDEX tk ON t(k);", x%3)
	case x < 50:
		statements += fmt.Sprintf("UPDATE t SET k = k+1, v = substr(v, 1, 500) WHERE k = %d; INSERT OR IGNORE INTO w SELECT v FROM t WHERE k = %[1]d+2;", r.IntN(100))
	}
	return maintenance, fmt.Sprintf("BEGIN; %s PRAGMA user_version=%d; COMMIT;", statements, n)
}

// A reference is a plain database that runs the transactions which turn out to be durable.
type reference struct {
	app
	path    string
	applied int
	pending []string
}

// verify requires the file to equal the reference after at least acked transactions.
func (r *reference) verify(t *testing.T, path string, acked int) {
	t.Helper()
	n, _ := strconv.Atoi(query(t, path, "PRAGMA user_version"))
	if n < max(acked, r.applied) || n > r.applied+len(r.pending) {
		t.Fatalf("the database has %d transactions; %d were acknowledged and %d seen", n, acked, r.applied)
	}
	for _, statements := range r.pending[:n-r.applied] {
		must(t, r.exec(statements))
	}
	r.applied, r.pending = n, nil
	if n == 0 {
		return
	}
	const all = "SELECT (SELECT * FROM pragma_integrity_check) || (SELECT count(*) FROM w) || ifnull(group_concat(id || '|' || k || '|' || v), '') FROM (SELECT * FROM t ORDER BY id)"
	if got, want := query(t, path, all), query(t, r.path, all); got != want {
		t.Fatalf("after %d transactions the database is %.80q (%x), and the reference %.80q", n, got, sha256.Sum256([]byte(got)), want)
	}
}

// Tenures on three replicas end with Close, a takeover, a failed write, or an old file that is
// copied over the live one. TestRollbacksAndReplacedFiles in package sqlitedb adds rollbacks.
func TestRandomTransactions(t *testing.T) {
	seed := *seedFlag
	for seed == 0 {
		seed = rand.Uint64()
	}
	forEachKind(t, func(t *testing.T, kind string) {
		t.Logf("replay with: go test -run '%s' -seed %d -tenures %d", t.Name(), seed, *tenuresFlag)
		random, w := rand.New(rand.NewPCG(seed, uint64(len(kind))+uint64(kind[0])<<8)), newWorld(t)
		var failIn atomic.Int64 // the call that takes effect and then fails
		w.backend = scenario.Intercepted{Backend: w.backend, Around: func(method string, call func() error) error {
			err := call()
			if method == "Put" && failIn.Add(-1) == 0 {
				return syscall.ENOSPC
			}
			return err
		}}
		replicas := []*sqlitedb.Store{w.replica(sqlitedb.Config{}), w.replica(sqlitedb.Config{}), w.replica(sqlitedb.Config{CacheBytes: -1})}
		ref := &reference{path: filepath.Join(t.TempDir(), "reference.db")}
		ref.app = connect(t, "mattn", ref.path+"?_sync=off")
		acked, d := 0, w.open(replicas[0])
		for range *tenuresFlag {
			a, next, ending := connect(t, kind, d.Path()), replicas[random.IntN(3)], random.IntN(5)
			must(t, a.exec("PRAGMA synchronous=OFF"))
			older := filepath.Join(t.TempDir(), "older.db")
			must(t, sqlitedb.Export(t.Context(), durable.New(w.backend), key, older))
			if ending == 0 {
				failIn.Store(1 + random.Int64N(15))
			}
			var err error
			for left := 1 + random.IntN(60); left > 0 && err == nil; left-- {
				n := ref.applied + len(ref.pending) + 1
				maintenance, statements := transaction(random, n)
				ref.pending = append(ref.pending, statements)
				if err = a.exec(maintenance + statements); err != nil || random.IntN(2) == 0 {
					if synced := d.Sync(t.Context()); synced != nil {
						err = synced
					} else {
						acked = n
					}
				}
				if random.IntN(30) == 0 {
					must(t, next.Warm(t.Context(), key))
				}
			}
			if err != nil && (ending != 0 || !errors.Is(err, durable.ErrBroken)) {
				t.Fatal(err)
			}
			if ending == 4 {
				must(t, exec.Command("cp", older, d.Path()).Run())
				_ = a.exec("PRAGMA wal_autocheckpoint=1; PRAGMA shrink_memory; UPDATE t SET k = k+1") // it may find the file malformed
				if err := d.Sync(t.Context()); !errors.Is(err, durable.ErrBroken) {
					t.Fatalf("after the file was replaced, Sync returned %v", err)
				}
			}
			a.close()
			old := d
			if ending != 1 && old.Close() == nil {
				acked = ref.applied + len(ref.pending)
			}
			failIn.Store(0)
			d = w.open(next)
			old.Close()
			ref.verify(t, d.Path(), acked)
		}

		exported := filepath.Join(t.TempDir(), "exported.db")
		must(t, sqlitedb.Export(t.Context(), durable.New(w.backend), key, exported))
		ref.verify(t, exported, acked)
		imported, err := replicas[0].Open(t.Context(), "imported", w.lease(), sqlitedb.Options{Import: exported})
		must(t, err)
		ref.verify(t, imported.Path(), acked)
	})
}
