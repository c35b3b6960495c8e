package apptest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/app"
	"example.com/tenure/durable"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

func TestRepeatedStatements(t *testing.T) {
	test(t, func(r *rig) {
		r.start()
		r.ok(r.write(exec(`CREATE TABLE n (v UNIQUE)`)))
		r.ok(r.write(exec(`INSERT INTO n VALUES (1); INSERT INTO n VALUES (2)`)))
		r.ok(r.write(func(tx *sql.Tx) error {
			const add, from = `INSERT INTO n VALUES (?)`, `SELECT v FROM n WHERE v >= ? ORDER BY v`
			_, err := tx.Exec(add, 2)
			r.wantError(err, "UNIQUE")
			_, err = tx.Exec(add, 3)
			r.ok(err)

			rows, err := tx.Query(from, 1)
			r.ok(err)
			seen := ""
			for rows.Next() {
				var outer, inner string
				r.ok(rows.Scan(&outer))
				r.ok(tx.QueryRow(from, 2).Scan(&inner))
				seen += outer + inner
				for i := range 50 { // evicts every idle statement
					r.ok(scan(fmt.Sprint("SELECT ", i), &inner)(tx))
				}
			}
			r.want("nested rows", seen, "122232")
			return rows.Err()
		}))
		r.want("stored sum", r.stored(`SELECT sum(v) FROM n`), 6)
	})
}

// read returns the result of a query in a Read of tenant a.
func (r *rig) read(query string) (result string) {
	r.Helper()
	r.want("status", r.request("a", func(ctx context.Context, t *app.Tenant) error { return t.Read(ctx, scan(query, &result)) }), 200)
	return result
}

func TestUnreadRowsHoldNoLock(t *testing.T) {
	const returning, all = insert + ` RETURNING id`, `SELECT id FROM item`
	for name, run := range map[string]func(string) func(*sql.Tx) error{
		"Exec":     exec,
		"QueryRow": func(query string) func(*sql.Tx) error { return scan(query, new(string)) },
		"Prepare": func(query string) func(*sql.Tx) error {
			return func(tx *sql.Tx) error {
				s, err := tx.Prepare(query)
				if err != nil {
					return err
				}
				defer s.Close()
				_, err = s.Exec()
				return err
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			test(t, func(r *rig) {
				r.start()
				for round := 1; round <= 3; round++ {
					r.ok(r.write(scan(returning, new(string))))
					r.ok(r.write(run(returning)))
					r.want("rows", r.read(countRows), 2*round)
					r.read(all)
					r.want("status", r.request("a", func(ctx context.Context, t *app.Tenant) error { return t.Read(ctx, run(all)) }), 200)
				}
				r.want("stored rows", r.stored(countRows), 6)
			})
		})
	}
}

// outcome describes the columns and rows of a query, or its failure.
func outcome(tx *sql.Tx, query string, args ...any) string {
	rows, err := tx.Query(query, args...)
	if err != nil {
		return "failed"
	}
	defer rows.Close()
	columns, _ := rows.Columns() // Err reports a failure
	text := fmt.Sprint(columns)
	for rows.Next() {
		values, targets := make([]sql.NullString, len(columns)), make([]any, len(columns))
		for i := range values {
			targets[i] = &values[i]
		}
		err := rows.Scan(targets...)
		text += fmt.Sprint(values, err)
	}
	if rows.Err() != nil {
		return "failed"
	}
	return text
}

func TestStatementsBehaveAsWithoutACache(t *testing.T) {
	queries := []struct {
		text string
		args []any
	}{
		{`SELECT * FROM item`, nil},
		{"SELECT id FROM item;\n", nil},
		{"-- a comment\nSELECT count(*) FROM item\n", nil},
		{`SELECT ?, ?`, []any{uint8(1), time.Unix(1e9, 0).UTC()}},
		{`SELECT ?, ?`, []any{nil, sql.NullString{String: "x", Valid: true}}},
		{`SELECT ?, ?`, []any{1}},
		{`SELECT ?, ?`, []any{1, 2, 3}},
		{`SELECT ?, ?`, []any{1, struct{}{}}},
		{`SELECT :a, :b`, []any{sql.Named("b", 1), sql.Named("a", 2)}},
		{`SELECT :a, :b`, []any{sql.Named("a", 3), sql.Named("c", 4)}},
		{`SELECT length(?)`, []any{make([]byte, 1<<20)}},
		{`SELECT json(?)`, []any{"{"}},
		{`SELECT json(?)`, []any{"{}"}},
		{`SELECT 1; SELECT 2`, nil},
		{`PRAGMA table_info(item)`, nil},
	}
	test(t, func(r *rig) {
		r.start()
		r.ok(r.write(func(tx *sql.Tx) error { // so that the cache grows until it holds all queries
			for i := range 500 {
				outcome(tx, fmt.Sprint("SELECT ", i))
			}
			return nil
		}))
		db, err := sql.Open(driver, r.database(itemTable))
		r.ok(err)
		defer db.Close()
		plain, err := db.Begin()
		r.ok(err)
		defer plain.Rollback()
		for _, change := range []string{
			insert, `ALTER TABLE item ADD more DEFAULT 7`, `ALTER TABLE item RENAME id TO other`, `DROP TABLE item`,
			`CREATE TABLE item (first, id DATETIME); INSERT INTO item VALUES (1, '2001-02-03 04:05:06')`,
		} {
			r.ok(exec(change)(plain))
			r.ok(r.write(exec(change)))
			r.ok(r.write(func(tx *sql.Tx) error {
				for _, q := range queries {
					r.want(q.text+" after "+change, outcome(tx, q.text, q.args...), outcome(plain, q.text, q.args...))
				}
				return nil
			}))
		}
	})
}

func TestInterruptedStatementRunsAgain(t *testing.T) {
	const count = `WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?) SELECT max(i) FROM n`
	r, _ := newSite(t).run("r1", func(*app.App) {})
	r.ok(r.Create(r.Context(), "a"))
	var got int
	countTo := func(ctx context.Context, limit int64) error {
		return r.write(func(tx *sql.Tx) error { return tx.QueryRowContext(ctx, count, limit).Scan(&got) })
	}
	r.ok(countTo(r.Context(), 2))
	ctx, cancel := context.WithTimeout(r.Context(), 200*time.Millisecond)
	defer cancel()
	r.want("the endless query fails", countTo(ctx, 1<<60) != nil, true)
	r.ok(countTo(r.Context(), 3))
	r.want("result", got, 3)
}

// The restored database has another layout, which a migration then changes again.
func TestStatementsAcrossARestoreAndAMigration(t *testing.T) {
	const add, list = `INSERT INTO item (id) VALUES ('x')`, `SELECT group_concat(id || more, ' ') FROM item`
	test(t, func(r *rig) {
		backup := &rig{T: r.T, App: app.New("f", driver, itemTable)}
		backup.start()
		backup.ok(backup.write(exec(`DROP TABLE item; CREATE TABLE other (v); CREATE TABLE item (first, id); INSERT INTO item VALUES (0, 'old')`)))

		r.App = app.New("f", driver, itemTable, `ALTER TABLE item ADD more DEFAULT '!'`)
		r.start()
		r.ok(r.write(exec(add)))
		r.want("before", r.read(list), "x!")
		r.restore(backup)
		r.ok(r.write(exec(add)))
		r.want("after", r.read(list), "old! x!")
		r.want("stored", r.stored(list), "old! x!")
	})
}

// restore replaces the open tenant a with that of another app, and waits until it has reopened.
func (r *rig) restore(from *rig) {
	clock := tenure.MonotonicClock()
	h, err := holder.New(holder.Config{Store: holdertest.NewStore(clock), Replica: "operator", Clock: clock})
	r.ok(err)
	defer h.Close(r.Context())
	for restored := false; !restored; { // until the epoch is above the owner's
		lease, err := h.Acquire(r.Context(), "f/t/a")
		r.ok(err)
		_, err = durable.New(durable.Dir(r.store)).Restore(r.Context(), "a", lease, durable.New(durable.Dir(from.store)), 0)
		restored = !errors.Is(err, durable.ErrSealed)
		if restored {
			r.ok(err)
		}
		r.ok(lease.Release(r.Context()))
	}
	r.eventually("the reopening", func() bool { return r.request("a", nothing) == 200 })
}
