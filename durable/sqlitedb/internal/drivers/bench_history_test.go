package drivers

import (
	"context"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/sqlitedb"
)

// historyCounter counts the bytes that are written to histories.
type historyCounter struct {
	durable.Backend
	bytes *atomic.Int64
}

func (c historyCounter) Put(ctx context.Context, id, name string, data []byte) error {
	if strings.HasPrefix(name, "past-") {
		c.bytes.Add(int64(len(data)))
	}
	return c.Backend.Put(ctx, id, name, data)
}

// Two tenants, one with a retention, take turns in 10 rounds of 600 commits. Each commit
// changes 1 row of 1 MB, or 10 rows of 100 MB. After the first and the last round, an export
// as of the middle of the first round is compared with one of the present.
func BenchmarkRetention(b *testing.B) {
	b.Run("1MB", func(b *testing.B) { benchmarkRetention(b, 1, 1) })
	b.Run("100MB", func(b *testing.B) { benchmarkRetention(b, 100, 10) })
}

func benchmarkRetention(b *testing.B, megabytes, rows int) {
	const rounds, commits = 10, 600
	ctx, w, history, path := b.Context(), newWorld(b), new(atomic.Int64), filepath.Join(b.TempDir(), "export.db")
	w.backend = historyCounter{w.backend, history}
	logs := durable.New(w.backend)
	must(b, logs.SetRetention(ctx, nil, "", time.Hour))
	with, _ := newTenant(b, w, megabytes)
	plain := newWorld(b)
	plain.backend = historyCounter{plain.backend, history} // a wrapper disables the cheap check of the head
	without, _ := newTenant(b, plain, megabytes)
	var (
		past          durable.Point
		total, slower [2]float64 // of without and with
	)
	for round := range rounds {
		for i, t := range []*tenant{without, with} {
			for n := range commits {
				total[i] += milliseconds(func() { t.update(rows) })
				if t == with && round == 0 && n == commits/2 {
					past.Time = time.Now()
				}
			}
			time.Sleep(time.Second) // so that its upload does not slow down the other tenant
		}
		if round > 0 && round < rounds-1 {
			continue
		}
		var then, now []float64
		for range 5 {
			then = append(then, milliseconds(func() { must(b, sqlitedb.ExportAt(ctx, logs, key, path, past)) }))
			now = append(now, milliseconds(func() { must(b, sqlitedb.Export(ctx, logs, key, path)) }))
		}
		slower[min(round, 1)] = median(then) / median(now)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(total[0]/total[1], "rate/without")
	b.ReportMetric(float64(history.Load())/float64((rounds*commits+100)*rows*4096), "history/written")
	b.ReportMetric(slower[0], "past/present")
	b.ReportMetric(slower[1], "past/present-10x")
	with.close()
	without.close()
}

// Two tenants with a retention, one with compression, take turns in 20 rounds of 500 commits.
// Each commit inserts one small row.
func BenchmarkCompression(b *testing.B) {
	const rounds, commits = 20, 500
	var (
		tenants [2]*tenant // without and with compression
		history [2]atomic.Int64
		total   [2]float64
	)
	for i := range tenants {
		w := newWorld(b)
		w.backend = historyCounter{w.backend, &history[i]}
		logs := durable.New(w.backend)
		must(b, logs.SetRetention(b.Context(), nil, "", time.Hour))
		must(b, logs.SetCompression(b.Context(), nil, "", i == 1))
		d := w.open(w.replica(sqlitedb.Config{}))
		tenants[i] = &tenant{b: b, d: d, db: pool(b, "modernc", d.Path()+unsynced)}
		execute(b, tenants[i].db, "CREATE TABLE note (text)")
	}
	for range rounds {
		for i, t := range tenants {
			total[i] += milliseconds(func() {
				for range commits {
					execute(b, t.db, "INSERT INTO note VALUES (hex(randomblob(50)))")
					must(b, t.d.Sync(b.Context()))
				}
			})
			time.Sleep(100 * time.Millisecond) // so that its upload does not slow down the other tenant
		}
	}
	for _, t := range tenants {
		t.close()
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(total[0]/total[1], "rate/uncompressed")
	b.ReportMetric(float64(history[0].Load())/(rounds*commits), "uncompressed-B/commit")
	b.ReportMetric(float64(history[1].Load())/(rounds*commits), "B/commit")
}
