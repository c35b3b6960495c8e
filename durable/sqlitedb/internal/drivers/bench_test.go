package drivers

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/sqlitedb"
)

// Each benchmark alternates between the cases that it compares, and reports medians. Run
// them with -benchtime 1x.

const unsynced = "?_pragma=synchronous(off)"

func median(samples []float64) float64 { return slices.Sorted(slices.Values(samples))[len(samples)/2] }

func milliseconds(f func()) float64 {
	start := time.Now()
	f()
	return time.Since(start).Seconds() * 1000
}

func execute(b *testing.B, db *sql.DB, statement string, args ...any) {
	b.Helper()
	_, err := db.Exec(statement, args...)
	must(b, err)
}

// seed writes a database with rows of random bytes, and returns its path.
func seed(b *testing.B, rows, size int) string {
	path := filepath.Join(b.TempDir(), "seed.db")
	a := connect(b, "mattn", path+"?_sync=off&_journal=off")
	defer a.close()
	must(b, a.exec("CREATE TABLE t(v);"+fill(rows, size)))
	return path
}

// A tenant is a database with rows of about one page, and its replicas.
type tenant struct {
	*world
	b    *testing.B
	rows int
	d    *sqlitedb.DB
	db   *sql.DB
}

// newTenant imports a database, and leaves it open with 100 records after its snapshot.
func newTenant(b *testing.B, w *world, megabytes int) (*tenant, *sqlitedb.Store) {
	t, s := &tenant{world: w, b: b, rows: megabytes * 1_000_000 / 4096}, w.replica(sqlitedb.Config{})
	path := seed(b, t.rows, 4000)
	d, err := s.Open(b.Context(), key, w.lease(), sqlitedb.Options{Import: path})
	must(b, errors.Join(err, os.Remove(path)))
	t.d, t.db = d, pool(b, "modernc", d.Path()+unsynced)
	for range 100 {
		t.update(1)
	}
	return t, s
}

// update changes as many pages as rows.
func (t *tenant) update(rows int) {
	first := rand.N(t.rows - rows)
	execute(t.b, t.db, "UPDATE t SET v = randomblob(4000) WHERE rowid > ? AND rowid <= ?", first, first+rows)
	must(t.b, t.d.Sync(t.b.Context()))
}

// wake returns after the first response.
func (t *tenant) wake(s *sqlitedb.Store) {
	t.d = t.open(s)
	t.db = pool(t.b, "modernc", t.d.Path()+unsynced)
	execute(t.b, t.db, "SELECT v FROM t WHERE rowid = 1")
	must(t.b, t.d.Sync(t.b.Context()))
}

func (t *tenant) close() { must(t.b, errors.Join(t.db.Close(), t.d.Close())) }

func forEachSize(b *testing.B, bench func(b *testing.B, megabytes, samples int)) {
	b.Run("100MB", func(b *testing.B) { bench(b, 100, 5*b.N) })
	b.Run("1GB", func(b *testing.B) { bench(b, 1000, 3*b.N) })
}

// The time from Open to the first response, with and without the cache, and the pause of a
// planned move compared with that of 1 MB. The pause is Close and a wake after Warm. It
// omits the handover of the lease, which would bring the ratio closer to 1.
func BenchmarkWakeAndMove(b *testing.B) {
	forEachSize(b, func(b *testing.B, megabytes, samples int) {
		large, _ := newTenant(b, newWorld(b), megabytes)
		small, _ := newTenant(b, newWorld(b), 1)
		pause := func(t *tenant, to *sqlitedb.Store) float64 {
			must(b, to.Warm(b.Context(), key))
			t.update(1)
			return milliseconds(func() { t.close(); t.wake(to) })
		}
		var cold, cached, restarted, move, smallMove []float64
		for range samples {
			dir := b.TempDir()
			start := func() *sqlitedb.Store {
				s, err := sqlitedb.New(durable.New(large.backend), sqlitedb.Config{Dir: dir})
				must(b, err)
				return s
			}
			s := start()
			smallMove = append(smallMove, pause(small, small.replica(sqlitedb.Config{})))
			move = append(move, pause(large, s))
			large.close()
			cached = append(cached, milliseconds(func() { large.wake(s) }))
			large.close()
			must(b, s.Close())
			s = start()
			restarted = append(restarted, milliseconds(func() { large.wake(s) }))
			large.close()
			must(b, errors.Join(s.Close(), os.RemoveAll(dir)))
			s = large.replica(sqlitedb.Config{})
			cold = append(cold, milliseconds(func() { large.wake(s) }))
		}
		large.close()
		small.close()
		b.ReportMetric(0, "ns/op")
		b.ReportMetric(median(cold), "cold-ms")
		b.ReportMetric(median(cached), "cached-ms")
		b.ReportMetric(median(restarted), "cached-after-restart-ms")
		b.ReportMetric(median(cached)/median(cold), "cached/cold")
		b.ReportMetric(median(move), "pause-ms")
		b.ReportMetric(median(move)/median(smallMove), "pause/1MB")
	})
}

type countingBackend struct {
	durable.Backend
	uploaded *atomic.Int64
}

func (c countingBackend) Put(ctx context.Context, id, name string, data []byte) error {
	c.uploaded.Add(int64(len(data)))
	return c.Backend.Put(ctx, id, name, data)
}

// Uploaded bytes per changed byte, for 3,000 commits of 20 pages in 30 tenures. That
// rewrites 100 MB more than twice, so it includes a full snapshot at that size.
func BenchmarkUploads(b *testing.B) {
	forEachSize(b, func(b *testing.B, megabytes, _ int) {
		w, uploaded := newWorld(b), new(atomic.Int64)
		w.backend = countingBackend{w.backend, uploaded}
		t, s := newTenant(b, w, megabytes)
		uploaded.Store(0)
		commits := 3000 * b.N
		for i := range commits {
			t.update(20)
			if i%100 == 99 {
				t.close()
				t.wake(s)
			}
		}
		t.close()
		b.ReportMetric(0, "ns/op")
		b.ReportMetric(float64(uploaded.Load())/float64(commits*20*4096), "x-changed")
	})
}

// The cost of 5,000 open tenants, each with a durable row. They keep their connections as far
// as the limit on open files allows.
func BenchmarkOpenTenants(b *testing.B) {
	const tenants, workers = 5000, 25
	usage := func() (kibibytes, files int, cpu time.Duration) {
		debug.FreeOSMemory()
		statm, err := os.ReadFile("/proc/self/statm")
		must(b, err)
		fmt.Sscan(string(statm), new(int), &kibibytes)
		open, err := os.ReadDir("/proc/self/fd")
		must(b, err)
		return kibibytes * os.Getpagesize() >> 10, len(open), cpuTime(b)
	}
	w := newWorld(b)
	s, lease := w.replica(sqlitedb.Config{}), w.lease()
	memory, files, _ := usage()
	var limit syscall.Rlimit
	must(b, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit))
	connections := min(tenants, (int(min(limit.Cur, 1<<20))-1000)/3-tenants)
	var all sync.WaitGroup
	elapsed := milliseconds(func() {
		for worker := range workers {
			all.Go(func() {
				for i := range tenants / workers {
					d, err := s.Open(b.Context(), fmt.Sprint(worker, "-", i), lease, sqlitedb.Options{Create: true})
					if err == nil {
						db := pool(b, "modernc", d.Path()+unsynced)
						b.Cleanup(func() { db.Close() })
						if i*workers+worker >= connections {
							db.SetMaxIdleConns(0)
						}
						_, err = db.Exec("CREATE TABLE t(v); INSERT INTO t VALUES(1)")
						err = errors.Join(err, d.Sync(b.Context()))
					}
					if err != nil {
						b.Error(err)
						return
					}
				}
			})
		}
		all.Wait()
	})
	time.Sleep(time.Second)
	memoryAfter, filesAfter, cpu := usage()
	time.Sleep(2 * time.Second)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric((cpuTime(b)-cpu).Seconds()/2*100, "idle-CPU-%")
	b.ReportMetric(float64(connections), "connections")
	b.ReportMetric(tenants/elapsed*1000, "created/s")
	b.ReportMetric(float64(memoryAfter-memory)/tenants, "KiB/tenant")
	b.ReportMetric(float64(filesAfter-files)/tenants, "files/tenant")
}

func cpuTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	must(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
