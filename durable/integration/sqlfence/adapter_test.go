package sqlfence_test

import (
	"context"
	"database/sql"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"example.com/tenure/holder"
	"example.com/tenure/sqlfence"
)

// These types let one test run with both database/sql and pgx's own pool.
type (
	table struct {
		seal func(context.Context, *holder.Lease) (*owner, error)
		pool session
	}
	owner struct {
		lease *holder.Lease
		tx    func(context.Context, sql.TxOptions, func(session) error) error
	}
	session struct {
		exec   func(statement string) error
		text   func(query string, result *string) error
		unread func(query string) error // starts a query, and does not read its rows
		commit func() error
	}
)

func (o *owner) do(work func(session) error) error {
	return o.tx(context.Background(), sql.TxOptions{}, work)
}

func run(statement string) func(session) error {
	return func(tx session) error { return tx.exec(statement) }
}

func insert(n int) func(session) error {
	return run(fmt.Sprintf("INSERT INTO item VALUES (%d)", n))
}

// tryOpen opens the table with a new pool.
func (s *site) tryOpen(options ...sqlfence.Option) (*table, error) {
	if s.library == "pgxpool" {
		return s.openPgx(options)
	}
	db := s.db()
	if s.beforeOpen != "" {
		must(s, errorOf(db.Exec(s.beforeOpen)))
	}
	seals, err := sqlfence.Open(s.Context(), db, options...)
	seal := func(ctx context.Context, lease *holder.Lease) (*owner, error) {
		fence, err := seals.Seal(ctx, lease)
		return &owner{lease, func(ctx context.Context, o sql.TxOptions, work func(session) error) error {
			return fence.Tx(ctx, &o, func(tx *sql.Tx) error { return work(sqlSession(tx, tx.Commit)) })
		}}, err
	}
	return &table{seal, sqlSession(db, nil)}, err
}

type sqlQuerier interface {
	Exec(string, ...any) (sql.Result, error)
	Query(string, ...any) (*sql.Rows, error)
	QueryRow(string, ...any) *sql.Row
}

func sqlSession(q sqlQuerier, commit func() error) session {
	return session{
		exec:   func(statement string) error { return errorOf(q.Exec(statement)) },
		text:   func(query string, result *string) error { return q.QueryRow(query).Scan(result) },
		unread: func(query string) error { return errorOf(q.Query(query)) },
		commit: commit,
	}
}

func (s *site) pgxPool() *pgxpool.Pool {
	pool, err := pgxpool.New(s.Context(), fmt.Sprint(s.dsn(), "&pool_max_conns=", s.connections))
	must(s, err)
	s.Cleanup(pool.Close)
	return pool
}

func (s *site) openPgx(options []sqlfence.Option) (*table, error) {
	pool := s.pgxPool()
	exec := func(statement string) error { return errorOf(pool.Exec(s.Context(), statement)) }
	if s.beforeOpen != "" {
		must(s, exec(s.beforeOpen))
	}
	seals, err := sqlfence.OpenPgx(s.Context(), pool, options...)
	seal := func(ctx context.Context, lease *holder.Lease) (*owner, error) {
		fence, err := seals.Seal(ctx, lease)
		return &owner{lease, func(ctx context.Context, o sql.TxOptions, work func(session) error) error {
			return fence.Tx(ctx, pgxOptions(o), func(tx pgx.Tx) error { return work(pgxSession(tx)) })
		}}, err
	}
	text := func(query string, result *string) error { return pool.QueryRow(s.Context(), query).Scan(result) }
	return &table{seal, session{exec: exec, text: text}}, err
}

func pgxOptions(o sql.TxOptions) (native pgx.TxOptions) {
	if o.Isolation != sql.LevelDefault {
		native.IsoLevel = pgx.TxIsoLevel(strings.ToLower(o.Isolation.String()))
	}
	if o.ReadOnly {
		native.AccessMode = pgx.ReadOnly
	}
	return native
}

func pgxSession(tx pgx.Tx) session {
	ctx := context.Background()
	return session{
		exec:   func(statement string) error { return errorOf(tx.Exec(ctx, statement)) },
		text:   func(query string, result *string) error { return tx.QueryRow(ctx, query).Scan(result) },
		unread: func(query string) error { return errorOf(tx.Query(ctx, query)) },
		commit: func() error { return tx.Commit(ctx) },
	}
}

func errorOf[T any](_ T, err error) error { return err }
