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
		create: `CREATE TABLE IF NOT EXISTS {table} (name VARBINARY(512) PRIMARY KEY, epoch BIGINT NOT NULL, owner VARBINARY(512) NOT NULL) ENGINE=InnoDB`,
		describe: `SELECT ` + mysqlSchema + `, MAX(CONCAT_WS(' ', c.column_type, c.column_key, t.engine))
			FROM information_schema.tables t, information_schema.columns c
			WHERE t.table_schema = {database} AND t.table_name = 'tenure_fence'
			AND c.table_schema = {database} AND c.table_name = 'tenure_fence' AND c.column_name = 'name'`,
		layout: "varbinary(512) PRI InnoDB",
		// The owner comes first, because each assignment sees the earlier ones.
		raise: `INSERT INTO {table} (name, epoch, owner) VALUES (X'%x', %d, X'%x')
			ON DUPLICATE KEY UPDATE owner = IF(epoch < VALUES(epoch), VALUES(owner), owner), epoch = GREATEST(epoch, VALUES(epoch))`,
		read:            `SELECT epoch, owner FROM {table} WHERE name = X'%x' FOR UPDATE`,
		inline:          true, // A parameter costs a round trip that prepares the statement.
		qualify:         qualifyMySQL,
		names:           mysqlNames,
		prepareSeal:     prepareMySQLSeal,
		lock:            lockMySQL,
		conflict:        "1020", // from MariaDB's innodb_snapshot_isolation
		commit:          commitMySQL,
		sessionTimeouts: append(moreTimeouts, "wait_timeout", "net_read_timeout", "net_write_timeout"),
	}
}

// mysqlSchema is the name of the table's database, in bytes that do not depend on the connection's
// character set. It is in lower case if the server ignores the case of such names.
const mysqlSchema = `CAST(IF(@@lower_case_table_names = 0, {database}, LOWER({database})) AS BINARY)`

func qualifyMySQL(database string) string {
	if database == "" {
		return "tenure_fence"
	}
	return "`" + strings.ReplaceAll(database, "`", "``") + "`.tenure_fence"
}

// mysqlNames leaves the table's name unqualified without the option. The connection's character set
// may lack the name of its default database, and a proxy may have changed that name.
func mysqlNames(_, named string) *strings.Replacer {
	database := "DATABASE()"
	if named != "" {
		database = fmt.Sprintf("_utf8mb4 X'%x'", named) // The escapes of a quoted string depend on sql_mode.
	}
	return strings.NewReplacer("{table}", qualifyMySQL(named), "{database}", database)
}

// prepareMySQLSeal sets no limits, because the session has them.
func prepareMySQLSeal(ctx context.Context, tx querier, _ limits) (schema []byte, err error) {
	err = tx.queryRow(ctx, `SELECT `+mysqlSchema).Scan(&schema)
	return schema, err
}

// savepoint marks the transaction that holds the row lock. A deadlock or an implicit commit ends
// that transaction without the driver's knowledge, and the next statement starts another.
const savepoint = "tenure_fence_held"

func lockMySQL(ctx context.Context, tx querier, key []byte, _ limits, _ bool) (epoch uint64, schema []byte, err error) {
	const query = `SELECT COALESCE(MAX(epoch), 0), ` + mysqlSchema + ` FROM {table} WHERE name = X'%x' LOCK IN SHARE MODE`
	if err := tx.queryRow(ctx, query, key).Scan(&epoch, &schema); err != nil {
		return 0, nil, err
	}
	return epoch, schema, tx.exec(ctx, `SAVEPOINT `+savepoint)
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
