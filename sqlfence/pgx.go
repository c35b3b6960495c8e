package sqlfence

import (
	"context"
	"database/sql"
	"fmt"
	"reflect"

	"example.com/tenure"
)

// OpenPgx is like [Open] for a *pgxpool.Pool of github.com/jackc/pgx/v5. The compiler infers the
// type parameters, which keep this package from linking pgx. The result is a
// *TableOf[pgx.Tx, pgx.TxOptions].
func OpenPgx[T nativeTx[R, C], O any, R row, C any](ctx context.Context, pool nativePool[T, O, R, C], options ...Option) (*TableOf[T, O], error) {
	if pool == nil || reflect.ValueOf(pool).IsZero() {
		return nil, &tenure.InvalidError{Field: "pool", Value: "nil", Bound: "an open pool"}
	}
	t, err := open[T, O](ctx, pgxQuerier[R, C]{pool}, options)
	if err != nil {
		return nil, fmt.Errorf("sqlfence: open the database of %T: %w", pool, err)
	}
	t.pool = pgxPool[T, O, R, C]{pool}
	return t, nil
}

// These interfaces describe the types of pgx. R is pgx.Row, and C is pgconn.CommandTag.
type (
	nativeQuerier[R row, C any] interface {
		Exec(context.Context, string, ...any) (C, error)
		QueryRow(context.Context, string, ...any) R
	}
	nativePool[T, O any, R row, C any] interface {
		nativeQuerier[R, C]
		BeginTx(context.Context, O) (T, error)
		Close() // This excludes *pgx.Conn, on which one transaction would commit another.
	}
	nativeTx[R row, C any] interface {
		nativeQuerier[R, C]
		Commit(context.Context) error
		Rollback(context.Context) error
	}
)

type pgxPool[T nativeTx[R, C], O any, R row, C any] struct {
	native nativePool[T, O, R, C]
}

func (p pgxPool[T, O, R, C]) begin(ctx context.Context, options O, _ limits) (T, transaction, error) {
	tx, err := p.native.BeginTx(ctx, options)
	return tx, pgxTx[R, C]{pgxQuerier[R, C]{tx}, tx}, err
}

// readOnly reads the exported field of pgx.TxOptions, which a constraint cannot name.
func (pgxPool[T, O, R, C]) readOnly(options O) bool {
	fields := reflect.ValueOf(options)
	return fields.Kind() == reflect.Struct && fields.FieldByName("AccessMode").String() == "read only"
}

type pgxTx[R row, C any] struct {
	pgxQuerier[R, C]
	tx nativeTx[R, C]
}

func (t pgxTx[R, C]) commit(ctx context.Context) error {
	return t.tx.Commit(ctx)
}

// rollback translates pgx.ErrTxClosed.
func (t pgxTx[R, C]) rollback(ctx context.Context) error {
	err := t.tx.Rollback(ctx)
	if err != nil && err.Error() == "tx is closed" {
		return sql.ErrTxDone
	}
	return err
}

func (t pgxTx[R, C]) end(ctx context.Context) {
	_ = t.tx.Rollback(ctx) // If an open transaction cannot be rolled back, pgx closes its connection.
}

type pgxQuerier[R row, C any] struct {
	native nativeQuerier[R, C]
}

func (q pgxQuerier[R, C]) exec(ctx context.Context, statement string, args ...any) error {
	_, err := q.native.Exec(ctx, statement, args...)
	return err
}

func (q pgxQuerier[R, C]) queryRow(ctx context.Context, query string, args ...any) row {
	return q.native.QueryRow(ctx, query, args...)
}
