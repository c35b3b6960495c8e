package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
)

var (
	mysql = mysqlDialect()

	// Inside a transaction, these variables take precedence over wait_timeout unless they are 0.
	mariadb = mysqlDialect("idle_transaction_timeout", "idle_readonly_transaction_timeout", "idle_write_transaction_timeout")
)

func mysqlDialect(moreTimeouts ...string) *dialect {
	return &dialect{
		create: `CREATE TABLE IF NOT EXISTS tenure_fence (name VARBINARY(512) PRIMARY KEY, epoch BIGINT NOT NULL, owner VARBINARY(512) NOT NULL) ENGINE=InnoDB`,
		describe: `SELECT COALESCE(MAX(CONCAT_WS(' ', c.column_type, c.column_key, t.engine)), '')
			FROM information_schema.tables t, information_schema.columns c
			WHERE t.table_schema = DATABASE() AND t.table_name = 'tenure_fence'
			AND c.table_schema = DATABASE() AND c.table_name = 'tenure_fence' AND c.column_name = 'name'`,
		layout: "varbinary(512) PRI InnoDB",
		// The owner comes first, because each assignment sees the earlier ones.
		raise: `INSERT INTO tenure_fence (name, epoch, owner) VALUES (?, ?, ?)
			ON DUPLICATE KEY UPDATE owner = IF(epoch < VALUES(epoch), VALUES(owner), owner), epoch = GREATEST(epoch, VALUES(epoch))`,
		read:            `SELECT epoch, owner FROM tenure_fence WHERE name = ? FOR UPDATE`,
		prepareSeal:     func(context.Context, querier, limits) error { return nil }, // The session has the limits.
		lock:            lockMySQL,
		isConflict:      isSnapshotConflict,
		commit:          commitMySQL,
		sessionTimeouts: append(moreTimeouts, "wait_timeout", "net_read_timeout", "net_write_timeout"),
	}
}

// savepoint marks the transaction that holds the row lock. A deadlock or an implicit commit ends
// that transaction without the driver's knowledge, and the next statement starts another.
const savepoint = "tenure_fence_held"

func lockMySQL(ctx context.Context, tx querier, key []byte, _ limits, _ bool) (uint64, error) {
	var epoch uint64
	err := tx.queryRow(ctx, `SELECT epoch FROM tenure_fence WHERE name = ? LOCK IN SHARE MODE`, key).Scan(&epoch)
	if err != nil && !errors.Is(err, sql.ErrNoRows) {
		return 0, err
	}
	return epoch, tx.exec(ctx, `SAVEPOINT `+savepoint)
}

// isSnapshotConflict recognizes the error of MariaDB's innodb_snapshot_isolation. The driver has no
// method that returns an error's number.
func isSnapshotConflict(err error) bool {
	return strings.Contains(err.Error(), "Error 1020")
}

// commitMySQL treats every failure of COMMIT itself as unknown, because InnoDB defers no checks.
func commitMySQL(ctx context.Context, tx transaction) (unknown bool, err error) {
	err = tx.exec(ctx, `RELEASE SAVEPOINT `+savepoint)
	if err == nil {
		return true, tx.commit(ctx)
	}
	if errors.Is(err, sql.ErrTxDone) || strings.Contains(err.Error(), savepoint) {
		return true, fmt.Errorf("the transaction ended early; return the error of a deadlock, and run no COMMIT or DDL inside Tx: %w", err)
	}
	return false, fmt.Errorf("sqlfence: the connection failed before the commit, as it does with open rows or after the IdleTimeout: %w", err)
}
