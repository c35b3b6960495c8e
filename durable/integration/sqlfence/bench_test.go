package sqlfence_test

import (
	"database/sql"
	"fmt"
	"sync"
	"testing"
	"time"

	"example.com/tenure/sqlfence"
)

// BenchmarkInsert compares fenced transactions of one insert with plain ones. The two kinds take
// turns, so that a change in the speed of the disk affects both.
func BenchmarkInsert(b *testing.B) {
	for _, target := range targets {
		if target.name() != "postgres-pgx" && target.library != "mysql" {
			continue
		}
		for _, load := range []struct{ callers, keys int }{{1, 1}, {16, 16}, {16, 1}} {
			b.Run(fmt.Sprintf("%s/callers=%d/keys=%d", target.server, load.callers, load.keys), func(b *testing.B) {
				if target.address() == "" {
					b.Skip("the server is not running; run .ci/checks/sqlfence bench")
				}
				compare(b, newSite(b, target), load.callers, load.keys)
			})
		}
	}
}

const transactionsPerTurn = 320

func compare(b *testing.B, s *site, callers, keys int) {
	ctx := b.Context()
	db := s.db()
	seals, err := sqlfence.Open(ctx, db)
	must(b, err)
	fences := make([]*sqlfence.Fence, keys)
	for i := range fences {
		fences[i], err = seals.Seal(ctx, s.acquire(fmt.Sprint(i)))
		must(b, err)
	}
	statement := s.either("INSERT INTO item VALUES ($1)", "INSERT INTO item VALUES (?)")
	work := func(tx *sql.Tx) error { return errorOf(tx.ExecContext(ctx, statement, 1)) }
	fenced := func(caller int) error { return fences[caller%keys].Tx(ctx, nil, work) }
	plain := func(int) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if err := work(tx); err != nil {
			return err
		}
		return tx.Commit()
	}
	turn(b, callers, fenced) // This opens the connections.
	var plainTime, fencedTime time.Duration
	for b.Loop() {
		plainTime += turn(b, callers, plain)
		fencedTime += turn(b, callers, fenced)
	}
	transactions := float64(b.N * transactionsPerTurn)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(transactions/plainTime.Seconds(), "plain/s")
	b.ReportMetric(transactions/fencedTime.Seconds(), "fenced/s")
	b.ReportMetric(plainTime.Seconds()/fencedTime.Seconds(), "ratio")
}

func turn(b *testing.B, callers int, transaction func(caller int) error) time.Duration {
	began := time.Now()
	var done sync.WaitGroup
	for caller := range callers {
		done.Go(func() {
			for range transactionsPerTurn / callers {
				if err := transaction(caller); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	done.Wait()
	return time.Since(began)
}
