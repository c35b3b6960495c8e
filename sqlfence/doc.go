// Package sqlfence makes your own SQL database refuse the transactions of a key's former owners.
// It supports PostgreSQL, MySQL and MariaDB, needs no change to your tables or statements, and
// links no driver.
//
//	seals, err := sqlfence.Open(ctx, db) // once per process
//	fence, err := seals.Seal(ctx, lease) // once per lease, before you read the key's data
//	err = fence.Tx(ctx, nil, func(tx *sql.Tx) error { ... })
//
// Once Seal has returned, no former owner commits a write, and a new transaction sees every write
// that former owners have committed. This holds at every isolation level, and does not depend on
// any clock. The table tenure_fence has one row per key, with the epoch of its latest owner. A
// transaction that may write first reads that row under a shared lock, and Seal needs an exclusive
// lock to raise the epoch.
//
// The package does not cover writes outside [FenceOf.Tx], or a failover to a standby that lags.
// It neither deletes nor hides the data of a forgotten key. docs/guides/fencing.md is the guide.
package sqlfence
