package sqlfence

import (
	"context"
	"errors"
	"fmt"
	"regexp"
)

var postgres = &dialect{
	create: `CREATE TABLE IF NOT EXISTS tenure_fence (name bytea PRIMARY KEY, epoch bigint NOT NULL, owner bytea NOT NULL)`,
	describe: `SELECT coalesce(max(format_type(atttypid, atttypmod)), '') FROM pg_attribute
		WHERE attrelid = to_regclass('tenure_fence') AND attname = 'name'`,
	layout: "bytea",
	// A repeated or late seal takes no lock, so it does not disturb the owner.
	raise: `INSERT INTO tenure_fence (name, epoch, owner) SELECT $1::bytea, $2::bigint, $3::bytea
		WHERE CASE WHEN ` + postgresSealed + ` THEN false ELSE pg_advisory_xact_lock(` + advisoryID + `) IS NOT NULL END
		ON CONFLICT (name) DO UPDATE SET epoch = excluded.epoch, owner = excluded.owner WHERE tenure_fence.epoch < excluded.epoch`,
	evict: `SELECT pg_terminate_backend(pid) FROM pg_locks WHERE NOT ` + postgresSealed + `
		AND locktype = 'advisory' AND mode = 'ShareLock' AND granted
		AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
		AND objsubid = 1 AND ((classid::bigint << 32) | objid::bigint) = ` + advisoryID,
	read:        `SELECT epoch, owner FROM tenure_fence WHERE name = $1`,
	prepareSeal: preparePostgresSeal,
	lock:        lockPostgres,
	isConflict:  func(err error) bool { return sqlState(err) == serializationFailure },
	commit:      commitPostgres,
}

// postgresSealed is true if the key $1 has the epoch $2 or a higher one.
const postgresSealed = `EXISTS (SELECT FROM tenure_fence WHERE name = $1 AND epoch >= $2)`

// advisoryID names the advisory lock of the key $1, which is taken before its row lock. Safety needs
// only the row lock. But new shared row locks overtake a waiting seal, and pg_locks does not list them.
const advisoryID = `hashtextextended(encode($1, 'hex'), 'tenure_fence'::regclass::oid::bigint)`

// postgresLimits is an expression that lowers the timeouts until the transaction ends, which is
// safe behind PgBouncer. A setting of 0 means no timeout. A client that stops reading a result
// does not count as idle, so only tcp_user_timeout ends its transaction.
const postgresLimits = `num_nulls(
	CASE WHEN nullif(current_setting('idle_in_transaction_session_timeout'), '0')::interval <= '%[1]d ms' THEN NULL
		ELSE set_config('idle_in_transaction_session_timeout', '%[1]d', true) END,
	CASE WHEN nullif(current_setting('tcp_user_timeout'), '0')::int <= %[1]d THEN NULL
		ELSE set_config('tcp_user_timeout', '%[1]d', true) END,
	CASE WHEN nullif(current_setting('lock_timeout'), '0')::interval <= '%[2]d ms' THEN NULL
		ELSE set_config('lock_timeout', '%[2]d', true) END)`

const (
	postgresLock = `SELECT coalesce((SELECT epoch FROM tenure_fence WHERE name = $1 FOR SHARE), 0), ` + postgresLimits +
		` WHERE pg_advisory_xact_lock_shared(` + advisoryID + `) IS NOT NULL`

	// A read-only transaction may not lock a row, and does not need to. This query also makes the
	// transaction read-only, in case that the library has ignored the option.
	postgresPeek = `SELECT coalesce((SELECT epoch FROM tenure_fence WHERE name = $1), 0), ` + postgresLimits +
		` WHERE set_config('transaction_read_only', 'on', true) = 'on'`
)

func withLimits(query string, l limits) string {
	return fmt.Sprintf(query, l.idle.Milliseconds(), l.lockWait.Milliseconds())
}

// preparePostgresSeal overrides the default isolation level, at which concurrent seals could fail.
func preparePostgresSeal(ctx context.Context, tx querier, l limits) error {
	if err := tx.exec(ctx, `SET TRANSACTION ISOLATION LEVEL READ COMMITTED`); err != nil {
		return err
	}
	return tx.exec(ctx, withLimits(`SELECT `+postgresLimits, l))
}

func lockPostgres(ctx context.Context, tx querier, key []byte, l limits, readOnly bool) (uint64, error) {
	query := postgresLock
	if readOnly {
		query = postgresPeek
	}
	var epoch, unused int64
	err := tx.queryRow(ctx, withLimits(query, l), key).Scan(&epoch, &unused)
	return uint64(epoch), err
}

var (
	// rollbackState matches the codes with which the server refuses a commit: those of deferred
	// constraints and triggers, a serialization failure, a deadlock, a lock timeout and the idle
	// timeout. Other codes, such as that of a shutdown, can also follow a successful commit.
	rollbackState = regexp.MustCompile(`^(22|23|P0|40001|40P01|55P03|25P03)`)

	// rollbackText matches the errors of pgx and lib/pq for a commit after a failed statement, or
	// with open rows. They have no code. If a driver changes its text, the commit counts as unknown,
	// which is safe. "conn closed" does not belong here, because pgx can report it after sending.
	rollbackText = regexp.MustCompile(`(?i)^conn busy$|commit unexpectedly resulted in rollback|could not complete operation in a failed transaction`)
)

func commitPostgres(ctx context.Context, tx transaction) (unknown bool, err error) {
	err = tx.commit(ctx)
	if err == nil {
		return false, nil
	}
	rolledBack := rollbackState.MatchString(sqlState(err)) || rollbackText.MatchString(err.Error())
	return !rolledBack, err
}

const (
	serializationFailure = "40001"
	lockTimeout          = "55P03"
)

// sqlState returns the code of an error from the server, or "".
func sqlState(err error) string {
	var response interface{ SQLState() string }
	if !errors.As(err, &response) {
		return ""
	}
	return response.SQLState()
}
