// Package pool must not compile, because it uses pools as transactions, and a connection as a pool.
package pool

import (
	"context"
	"database/sql"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"example.com/tenure/sqlfence"
)

func standard(ctx context.Context, fence *sqlfence.Fence, useDB func(*sql.DB) error) error {
	return fence.Tx(ctx, nil, useDB)
}

func native(ctx context.Context, fence *sqlfence.FenceOf[pgx.Tx, pgx.TxOptions], usePool func(*pgxpool.Pool) error) error {
	return fence.Tx(ctx, pgx.TxOptions{}, usePool)
}

func single(ctx context.Context, conn *pgx.Conn) {
	sqlfence.OpenPgx(ctx, conn)
}
