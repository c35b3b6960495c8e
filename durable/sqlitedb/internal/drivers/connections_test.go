package drivers

import (
	"errors"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"example.com/tenure/durable"
	"example.com/tenure/durable/sqlitedb"
)

func TestBypassIsRefused(t *testing.T) {
	const exclusive = "PRAGMA locking_mode=EXCLUSIVE;"
	forEachKind(t, func(t *testing.T, kind string) {
		w := newWorld(t)
		d := w.open(w.replica(sqlitedb.Config{}))
		a := connect(t, kind, d.Path())
		must(t, a.exec("CREATE TABLE t(v)"))
		a.close()
		bypasses := [][2]string{
			{"", "PRAGMA journal_mode=DELETE;"}, {"", "PRAGMA journal_mode=OFF;"}, {"", exclusive},
			{"?nolock=1", ""}, {"?nolock=1", exclusive}, {"?immutable=1", ""},
		}
		if kind != "ncruces" { // which has none of these
			for _, vfs := range []string{"unix-none", "unix-dotfile", "unix-excl"} {
				bypasses = append(bypasses, [2]string{"?vfs=" + vfs, ""}, [2]string{"?vfs=" + vfs, exclusive})
				if kind == "mattn" { // which reads the database before any statement
					bypasses = append(bypasses, [2]string{"?_locking_mode=EXCLUSIVE&vfs=" + vfs, ""})
				}
			}
		}
		for _, bypass := range bypasses {
			options := bypass[0]
			if kind == "mattn" {
				options = map[bool]string{true: "?", false: options + "&"}[options == ""] + "_busy_timeout=0"
			}
			a := connect(t, kind, d.Path()+options)
			if a.exec(bypass[1]+"INSERT INTO t VALUES(1)") == nil {
				t.Errorf("a connection with %q committed", bypass)
			}
			a.close()
			must(t, d.Sync(t.Context()))
		}
		must(t, connect(t, kind, d.Path()).exec("PRAGMA journal_mode=WAL; PRAGMA page_size=8192; VACUUM; PRAGMA mmap_size=1000000; INSERT INTO t VALUES(2)"))
		must(t, d.Sync(t.Context()))
		wantRows(t, w.takeOver(), 1)
	})
}

func TestConnectionOutlivesItsTenure(t *testing.T) {
	forEachKind(t, func(t *testing.T, kind string) {
		w := newWorld(t)
		s := w.replica(sqlitedb.Config{})
		d := w.open(s)
		a := connect(t, kind, d.Path())
		must(t, a.exec("CREATE TABLE t(v)"))
		must(t, d.Close())
		d = w.open(s)
		if a.exec("INSERT INTO t VALUES(1)") == nil {
			t.Error("it committed to a closed database")
		}
		wantRows(t, d.Path(), 0)
	})
}

func TestProcessIsKilledInATransaction(t *testing.T) {
	w := newWorld(t)
	d := w.open(w.replica(sqlitedb.Config{}))
	a := connect(t, process, d.Path())
	must(t, a.exec("CREATE TABLE t(v); INSERT INTO t VALUES(1); PRAGMA cache_size=5; BEGIN;"+fill(100, 5000)))
	must(t, d.Sync(t.Context()))
	a.close()
	must(t, connect(t, "modernc", d.Path()).exec("INSERT INTO t VALUES(2)"))
	must(t, d.Sync(t.Context()))
	wantRows(t, w.takeOver(), 2)
}

// A connection of each library writes, reads and checkpoints at the same time. Only one of
// the two C libraries runs in this process, because they do not see each other's locks.
func TestConcurrentConnections(t *testing.T) {
	w := newWorld(t)
	d := w.open(w.replica(sqlitedb.Config{}))
	must(t, connect(t, "mattn", d.Path()).exec("CREATE TABLE t(v)"))
	var rows atomic.Int64
	var all sync.WaitGroup
	for i, kind := range []string{"mattn", "mattn", "ncruces", process} {
		a, random := connect(t, kind, d.Path()), rand.New(rand.NewPCG(uint64(i), 0))
		must(t, a.exec("PRAGMA busy_timeout=60000; PRAGMA synchronous=OFF; PRAGMA wal_autocheckpoint=0"))
		all.Go(func() {
			for range 300 {
				var err error
				switch x := random.IntN(10); {
				case x < 2:
					err = errors.Join(a.exec("BEGIN; SELECT count(*) FROM t"), d.Sync(t.Context()), a.exec("COMMIT"))
				case x < 5 && kind != process: // before 3.51.3, SQLite's checkpoints race with restarts
					err = a.exec("PRAGMA wal_checkpoint")
				case x < 7:
					err = d.Sync(t.Context())
				default:
					err = a.exec(fill(1, 3000))
					rows.Add(1)
				}
				if err != nil {
					t.Error(kind, err)
					return
				}
			}
		})
	}
	all.Wait()
	must(t, d.Sync(t.Context()))
	wantRows(t, w.takeOver(), int(rows.Load()))
}

func TestWriterThatNeverPauses(t *testing.T) {
	const rows = 20000
	w := newWorld(t)
	d := w.open(w.replica(sqlitedb.Config{}))
	db := pool(t, "mattn", d.Path()+"?_sync=off")
	defer db.Close()
	_, err := db.Exec("CREATE TABLE t(v)")
	for i := 0; i < rows && err == nil; i++ {
		_, err = db.Exec("INSERT INTO t VALUES(?)", i)
	}
	must(t, errors.Join(err, d.Sync(t.Context())))
	wantRows(t, w.takeOver(), rows)
}

func TestLongReadEndsAtTheWALLimit(t *testing.T) {
	w := newWorld(t)
	d := w.open(w.replica(sqlitedb.Config{MaxWALBytes: 1 << 20}))
	writer, reader := connect(t, "mattn", d.Path()), connect(t, "mattn", d.Path())
	must(t, writer.exec("CREATE TABLE t(v); PRAGMA wal_autocheckpoint=10;"+fill(1, 100_000)))
	must(t, reader.exec("BEGIN; SELECT count(*) FROM t"))
	var err error
	for i := 0; i < 30 && err == nil; i++ {
		err = errors.Join(writer.exec("UPDATE t SET v = randomblob(100000)"), d.Sync(t.Context()))
	}
	if !errors.Is(err, durable.ErrBroken) || writer.exec("DELETE FROM t") == nil {
		t.Errorf("the WAL can still grow after: %v", err)
	}
	wantRows(t, w.takeOver(), 1)
}

func TestImportAndExport(t *testing.T) {
	for _, settings := range []string{"page_size=512", "page_size=65536", "journal_mode=WAL", "journal_mode=PERSIST", "encoding='UTF-16be'", "auto_vacuum=FULL"} {
		t.Run(settings, func(t *testing.T) {
			t.Parallel()
			w, in, out := newWorld(t), filepath.Join(t.TempDir(), "in.db"), filepath.Join(t.TempDir(), "out.db")
			sqlite3 := func(path, script string) string {
				output, err := exec.Command("sqlite3", path, script).CombinedOutput()
				if err != nil {
					t.Fatalf("sqlite3: %v: %s", err, output)
				}
				return string(output)
			}
			sqlite3(in, "PRAGMA synchronous=OFF; PRAGMA "+settings+`; CREATE TABLE t(v); CREATE INDEX tv ON t(v);
				CREATE VIRTUAL TABLE search USING fts5(text); INSERT INTO search VALUES('some words');
				CREATE TRIGGER noted AFTER DELETE ON t BEGIN INSERT INTO search VALUES('deleted'); END;`+
				fill(30, 20000)+"DELETE FROM t WHERE rowid > 20; ANALYZE;")
			d, err := w.replica(sqlitedb.Config{}).Open(t.Context(), key, w.lease(), sqlitedb.Options{Import: in})
			must(t, err)
			must(t, connect(t, "modernc", d.Path()).exec("DELETE FROM t WHERE rowid = 1"))
			must(t, d.Sync(t.Context()))
			must(t, sqlitedb.Export(t.Context(), durable.New(w.backend), key, out))
			if got := sqlite3(out, "PRAGMA integrity_check; SELECT count(*) FROM t; SELECT count(*) FROM search('deleted')"); got != "ok\n19\n11\n" {
				t.Errorf("sqlite3 printed %q", got)
			}
		})
	}
}

func TestImportOfADatabaseInUse(t *testing.T) {
	w, path := newWorld(t), filepath.Join(t.TempDir(), "live.db")
	must(t, connect(t, process, path).exec("PRAGMA journal_mode=WAL; CREATE TABLE t(v)"))
	if _, err := w.replica(sqlitedb.Config{}).Open(t.Context(), key, w.lease(), sqlitedb.Options{Import: path}); err == nil {
		t.Error("the import dropped the commits in the WAL")
	}
}

// SQLite never writes the page at 1 GiB. This is a benchmark only because it is slow.
func BenchmarkBeyondOneGiB(b *testing.B) {
	for b.Loop() {
		w := newWorld(b)
		d := w.open(w.replica(sqlitedb.Config{CacheBytes: -1}))
		a := connect(b, "mattn", d.Path()+"?_sync=off")
		must(b, a.exec("CREATE TABLE t(v)"))
		for range 11 {
			must(b, errors.Join(a.exec(fill(100, 1_000_000)), d.Sync(b.Context())))
		}
		a.close()
		must(b, d.Close())
		out := filepath.Join(b.TempDir(), "out.db")
		must(b, sqlitedb.Export(b.Context(), durable.New(w.backend), key, out))
		w = newWorld(b)
		d, err := w.replica(sqlitedb.Config{CacheBytes: -1}).Open(b.Context(), key, w.lease(), sqlitedb.Options{Import: out})
		must(b, errors.Join(err, os.Remove(out)))
		must(b, d.Close())
		wantRows(b, w.takeOver(), 1100)
	}
}

func TestWriteTransactionAtCloseFails(t *testing.T) {
	forEachKind(t, func(t *testing.T, kind string) {
		w := newWorld(t)
		d := w.open(w.replica(sqlitedb.Config{}))
		a := connect(t, kind, d.Path())
		must(t, a.exec("CREATE TABLE t(v); BEGIN; INSERT INTO t VALUES(1)"))
		if err := d.Close(); err == nil || !strings.Contains(err.Error(), "write transaction") {
			t.Errorf("Close returned %v", err)
		}
		for _, statement := range []string{"COMMIT", "INSERT INTO t VALUES(2)"} {
			if a.exec(statement) == nil {
				t.Errorf("%s succeeded after Close", statement)
			}
		}
		wantRows(t, w.takeOver(), 0)
	})
}

func TestAutoVacuumNeedsAVacuum(t *testing.T) {
	w := newWorld(t)
	d := w.open(w.replica(sqlitedb.Config{}))
	must(t, connect(t, "mattn", d.Path()).exec("PRAGMA auto_vacuum=INCREMENTAL; VACUUM; CREATE TABLE t(v)"))
	must(t, d.Sync(t.Context()))
	if mode := query(t, w.takeOver(), "PRAGMA auto_vacuum"); mode != "2" {
		t.Errorf("auto_vacuum is %s", mode)
	}
}

// The guide gives NextAlarm a pool of its own.
func TestSecondPoolDoesNotWaitForTheFirst(t *testing.T) {
	w := newWorld(t)
	d := w.open(w.replica(sqlitedb.Config{}))
	requests, alarms := pool(t, "modernc", d.Path()), pool(t, "modernc", d.Path())
	defer requests.Close()
	defer alarms.Close()
	_, err := requests.Exec("CREATE TABLE reminders(due); INSERT INTO reminders VALUES(5); BEGIN; DELETE FROM reminders")
	must(t, err)
	var due int
	must(t, alarms.QueryRow("SELECT min(due) FROM reminders").Scan(&due))
	if due != 5 {
		t.Errorf("the next alarm is at %d", due)
	}
}
