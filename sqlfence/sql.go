package sqlfence

import (
	"context"
	"database/sql"
	"fmt"
	"strings"

	"example.com/tenure"
)

// A Table is the [TableOf] for package database/sql. See [TableOf.Seal].
type Table = TableOf[*sql.Tx, *sql.TxOptions]

// A Fence is the [FenceOf] for package database/sql. See [FenceOf.Tx].
type Fence = FenceOf[*sql.Tx, *sql.TxOptions]

// Open returns the table tenure_fence of db, and creates it if it is missing. All replicas may
// call it at the same time. db must lead to the primary of a PostgreSQL, MySQL or MariaDB
// database, and remains the caller's to close.
func Open(ctx context.Context, db *sql.DB, options ...Option) (*Table, error) {
	if db == nil {
		return nil, &tenure.InvalidError{Field: "db", Value: "nil", Bound: "an open database"}
	}
	t, err := open[*sql.Tx, *sql.TxOptions](ctx, sqlQuerier{db}, options)
	if err != nil {
		return nil, fmt.Errorf("sqlfence: open the database of %T: %w", db.Driver(), err)
	}
	if t.dialect == postgres {
		t.pool = sqlPool{db: db, probe: strings.HasSuffix(fmt.Sprintf("%T", db.Driver()), "pgdriver.Driver")}
	} else {
		t.pool = newSessionPool(db, t.dialect.sessionTimeouts)
	}
	return t, nil
}

type sqlPool struct {
	db *sql.DB
	// probe is set for bun's driver, whose Commit returns nil although the server has rolled back
	// a transaction with a failed statement. Any other statement reveals that failure.
	probe bool
}

func (p sqlPool) begin(ctx context.Context, options *sql.TxOptions, _ limits) (*sql.Tx, transaction, error) {
	tx, err := p.db.BeginTx(ctx, options)
	return tx, sqlTx{sqlQuerier{tx}, tx, p.probe}, err
}

func (sqlPool) readOnly(options *sql.TxOptions) bool {
	return options != nil && options.ReadOnly
}

type sqlTx struct {
	sqlQuerier
	tx    *sql.Tx
	probe bool
}

func (t sqlTx) commit(ctx context.Context) error {
	if t.probe {
		if err := t.exec(ctx, `SELECT 1`); err != nil {
			return err
		}
	}
	return t.tx.Commit()
}

func (t sqlTx) rollback(context.Context) error {
	return t.tx.Rollback()
}

func (t sqlTx) end(context.Context) {
	_ = t.tx.Rollback() // It fails only if the transaction or its connection has ended.
}

// A sqlQuerier adapts a *sql.DB or a *sql.Tx.
type sqlQuerier struct {
	native interface {
		ExecContext(context.Context, string, ...any) (sql.Result, error)
		QueryRowContext(context.Context, string, ...any) *sql.Row
	}
}

func (q sqlQuerier) exec(ctx context.Context, statement string, args ...any) error {
	_, err := q.native.ExecContext(ctx, statement, args...)
	return err
}

func (q sqlQuerier) queryRow(ctx context.Context, query string, args ...any) row {
	return q.native.QueryRowContext(ctx, query, args...)
}
