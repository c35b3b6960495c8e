package postgres

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"
)

// claimSession returns a row if the server process is the one that the handshake announced.
// A transaction pooler has to invent that ID. Only then does it change these settings, where
// the server supports the value and the operator has made no choice:
//
//   - LZ4 takes much less CPU time than pglz.
//   - A plan that was prepared for a small table would keep scanning it while it grows.
//   - The penalty for a scan that cannot be avoided would start the JIT compiler.
const claimSession = `SELECT (SELECT count(set_config(name, wanted, false))
		FROM pg_settings JOIN (VALUES ('default_toast_compression', 'lz4'), ('enable_seqscan', 'off'), ('jit', 'off')) tuning (name, wanted) USING (name)
		WHERE source = 'default' AND (enumvals IS NULL OR wanted = ANY (enumvals)))
	WHERE pg_backend_pid() = %d`

// The errors of a prepared statement whose session has been exchanged.
const (
	unknownStatement   = "26000"
	duplicateStatement = "42P05"
)

// A directConnector keeps state in its sessions until it meets a pooler.
type directConnector struct {
	driver.Connector // keeps no state
	direct           driver.Connector
	pooled           atomic.Bool
}

// preferDirect ignores the mode of config.
func preferDirect(config pgx.ConnConfig) *directConnector {
	config.DefaultQueryExecMode = pgx.QueryExecModeExec
	c := &directConnector{Connector: stdlib.GetConnector(config)}
	if config.StatementCacheCapacity > 0 {
		config.DefaultQueryExecMode = pgx.QueryExecModeCacheStatement
	}
	staysOpen := config.OnPgError
	config.OnPgError = func(session *pgconn.PgConn, err *pgconn.PgError) bool {
		if err.Code == unknownStatement || err.Code == duplicateStatement {
			c.pooled.Store(true) // a pooler has passed the check, and the store repeats the call
			return false
		}
		return staysOpen(session, err)
	}
	c.direct = stdlib.GetConnector(config)
	return c
}

func (c *directConnector) Connect(ctx context.Context) (driver.Conn, error) {
	if c.pooled.Load() {
		return c.Connector.Connect(ctx)
	}
	conn, err := c.direct.Connect(ctx)
	if err != nil {
		return nil, err
	}
	session := conn.(*stdlib.Conn).Conn().PgConn()
	results, err := session.Exec(ctx, fmt.Sprintf(claimSession, session.PID())).ReadAll()
	switch {
	case err == nil && len(results) == 1 && len(results[0].Rows) == 1:
		return conn, nil
	case err != nil && (session.IsClosed() || ctx.Err() != nil):
		return nil, errors.Join(err, conn.Close())
	}
	_ = conn.Close() // it has changed nothing
	if err == nil {  // an error may be temporary
		c.pooled.Store(true)
	}
	return c.Connector.Connect(ctx)
}
