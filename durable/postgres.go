package durable

import (
	"bytes"
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"example.com/tenure"
)

// PostgresSchema creates the tables of [Postgres]. Run it in a migration if the
// service's role may not create tables.
const PostgresSchema = `
CREATE TABLE IF NOT EXISTS tenure_heads (
	id      text COLLATE "C" PRIMARY KEY,
	version bigint NOT NULL,
	data    bytea NOT NULL
);
CREATE TABLE IF NOT EXISTS tenure_objects (
	id   text COLLATE "C",
	name text COLLATE "C",
	data bytea NOT NULL,
	PRIMARY KEY (id, name)
);
`

const (
	postgresPage = 1000

	// Concurrent calls of Head share statements, and so do those of Put up to smallBytes.
	postgresLanes = 2
	batchBytes    = 1 << 20
	rowBytes      = 1 << 10 // counted for each call, so a batch has at most 1,024
)

// Postgres returns a backend that keeps its data in two tables on the connection's
// search_path, and creates them on first use. The caller chooses the driver and
// closes db. No transaction spans two statements, so a paused process holds no lock.
// Concurrent appends to different keys share statements.
//
// db must connect to the primary, directly or through a pooler. Writes commit
// synchronously even if synchronous_commit is off. A database failover is safe only to a
// synchronous standby.
func Postgres(db *sql.DB) Backend { return newPostgres(db, "") }

// PostgresIn is like [Postgres], but ignores the search_path and keeps the tables in the
// given schema, which it creates if necessary. The name is case-sensitive, and has 1 to
// 63 ASCII letters, digits, underscores and dashes.
func PostgresIn(db *sql.DB, schema string) Backend {
	p := newPostgres(db, schema)
	if !isPlainName(schema) || len(schema) > 63 {
		p.schemaErr = &tenure.InvalidError{Field: "schema", Value: tenure.Quote(schema), Bound: "1 to 63 ASCII letters, digits, underscores and dashes"}
	}
	return p
}

func isPlainName(name string) bool {
	return name != "" && !strings.ContainsFunc(name, func(r rune) bool {
		return !('a' <= r && r <= 'z' || '0' <= r && r <= '9' || 'A' <= r && r <= 'Z' || r == '-' || r == '_')
	})
}

// checkListable keeps a bad argument from failing or shifting the other rows of a batch.
func checkListable(names ...string) error {
	for _, name := range names {
		if name == "" || len(name) > 200 || strings.ContainsFunc(name, func(r rune) bool { return r == ',' || r < ' ' || r > '~' }) {
			return &tenure.InvalidError{Field: "ID or object name", Value: tenure.Quote(name), Bound: "1 to 200 printable ASCII characters without a comma"}
		}
	}
	return nil
}

type postgresBackend struct {
	db        *sql.DB
	sql       statements
	schemaErr error
	hasTables atomic.Bool
	heads     batcher[*headRow]
	puts      batcher[objectRow]
}

type headRow struct {
	id, version string // version is empty if there is no head
	data        []byte
}

type objectRow struct {
	id, name string
	data     []byte
}

func newPostgres(db *sql.DB, schema string) *postgresBackend {
	p := &postgresBackend{db: db, sql: newStatements(schema)}
	p.heads = batcher[*headRow]{run: p.readHeads, lanes: postgresLanes, maxSize: batchBytes, gather: true}
	p.puts = batcher[objectRow]{run: p.putObjects, lanes: postgresLanes, maxSize: batchBytes, gather: true}
	return p
}

func (p *postgresBackend) Head(ctx context.Context, id string) ([]byte, string, error) {
	if err := checkListable(id); err != nil {
		return nil, "", err
	}
	row := &headRow{id: id}
	if err := p.heads.do(ctx, row, rowBytes); err != nil {
		return nil, "", err
	}
	if row.version == "" {
		return nil, "", ErrAbsent
	}
	return row.data, row.version, nil
}

func (p *postgresBackend) readHeads(ctx context.Context, wanted []*headRow) error {
	ids := make([]string, len(wanted))
	for i, row := range wanted {
		ids[i] = row.id
	}
	return p.query(ctx, p.sql.heads, parameters{a: strings.Join(ids, ",")}, func(rows *sql.Rows) error {
		var n int64
		var found headRow
		if err := rows.Scan(&n, &found.version, &found.data); err != nil {
			return err
		}
		if n < 1 || n > int64(len(wanted)) {
			return errPooler
		}
		*wanted[n-1] = found
		return nil
	})
}

func (p *postgresBackend) Swap(ctx context.Context, id, old string, data []byte) (string, error) {
	s := p.sql.swap
	if old == "" {
		s = p.sql.create
	}
	changed, err := p.exec(ctx, s, parameters{a: id, b: old, data: data})
	if err == nil && changed == 0 {
		return "", ErrConflict
	}
	if sqlState(err) == "40001" { // how a lost race appears at REPEATABLE READ and above
		return "", fmt.Errorf("%w: %w", ErrConflict, err)
	}
	previous, _ := strconv.ParseInt(old, 10, 64) // 0 for a new head
	return strconv.FormatInt(previous+1, 10), err
}

func (p *postgresBackend) Put(ctx context.Context, id, name string, data []byte) error {
	if err := checkListable(id, name); err != nil {
		return err
	}
	if len(data) > smallBytes {
		return p.putObjects(ctx, []objectRow{{id, name, data}})
	}
	return p.puts.do(ctx, objectRow{id, name, bytes.Clone(data)}, rowBytes+len(data))
}

func (p *postgresBackend) putObjects(ctx context.Context, rows []objectRow) error {
	// A statement cannot write a row twice, and a fixed order avoids deadlocks.
	compare := func(a, b objectRow) int { return cmp.Or(strings.Compare(a.id, b.id), strings.Compare(a.name, b.name)) }
	slices.SortFunc(rows, compare)
	rows = slices.CompactFunc(rows, func(a, b objectRow) bool { return compare(a, b) == 0 })
	ids, names, spans := make([]string, len(rows)), make([]string, len(rows)), make([]string, len(rows))
	data := []byte{} // nil would be NULL
	for i, row := range rows {
		ids[i], names[i], spans[i] = row.id, row.name, strconv.Itoa(len(data))+"+"+strconv.Itoa(len(row.data))
		data = append(data, row.data...)
	}
	changed, err := p.exec(ctx, p.sql.put, parameters{strings.Join(ids, ","), strings.Join(names, ","), strings.Join(spans, ","), data})
	if err == nil && changed != int64(len(rows)) {
		return fmt.Errorf("PostgreSQL stored %d of %d objects", changed, len(rows))
	}
	return err
}

func (p *postgresBackend) Get(ctx context.Context, id, name string) (data []byte, err error) {
	absent := ErrAbsent
	err = p.query(ctx, p.sql.get, parameters{a: id, b: name}, func(rows *sql.Rows) error {
		absent = nil
		return rows.Scan(&data)
	})
	return data, cmp.Or(err, absent)
}

func (p *postgresBackend) Delete(ctx context.Context, id string, names []string) error {
	if err := checkListable(names...); err != nil {
		return err
	}
	_, err := p.exec(ctx, p.sql.delete, parameters{a: id, b: strings.Join(names, ",")})
	return err
}

func (p *postgresBackend) List(ctx context.Context, id string) iter.Seq2[string, error] {
	return p.scan(ctx, p.sql.list, id)
}

func (p *postgresBackend) IDs(ctx context.Context) iter.Seq2[string, error] {
	return p.scan(ctx, p.sql.listIDs, "")
}

// scan pages through a listing. It holds no connection while it yields.
func (p *postgresBackend) scan(ctx context.Context, s statement, id string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for cursor := ""; ; {
			var page []string
			if err := p.query(ctx, s, parameters{a: id, b: cursor}, func(rows *sql.Rows) error {
				page = append(page, "")
				return rows.Scan(&page[len(page)-1])
			}); err != nil {
				yield("", err)
				return
			}
			for _, cursor = range page {
				if !yield(cursor, nil) {
					return
				}
			}
			if len(page) < postgresPage {
				return
			}
		}
	}
}
