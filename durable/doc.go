// Package durable stores a fenced log with checkpoints for each key, on files,
// PostgreSQL or S3. An acknowledged record survives any change of owner, including
// one during which the previous owner is paused. This does not depend on clocks.
//
// A service keeps a key's state in memory and changes it only in [Options.Apply].
// [Store.Open] fences off earlier owners and rebuilds the state. [Log.Append] stores a
// record and then applies it. [Log.Read] gives access to the current state.
//
//	store := durable.New(durable.Dir("data"))
//	log, err := store.Open(ctx, key, lease, durable.Options{Create: true, Apply: apply})
//	seq, err := log.Append(ctx, record)
//
// # Rules
//
//   - Change the state only in Apply, and read it inside [Log.Read].
//   - Validate a record before you append it. One that Apply rejects fails every later Open.
//   - Put an idempotency key in each record, because a failed append may have been stored.
//     Decide duplicates and conditional updates in Apply.
//   - In a fleet, call Open, Close and Erase from the callbacks of the same names, and return
//     the log's errors from handlers, as examples/notes does.
//   - Reject unknown names first. Every name that you create or erase leaves 84 bytes in the
//     store permanently.
//   - Without package service, call [Probe] and [Store.Bind] at startup, and [Store.Sweep] daily.
//     If Bind fails, keep the node running, so that an operator can adopt the store.
//     [Store.WatchBinding] reports a later adoption of another store.
//
// # Checkpoints
//
// [Options.Snapshot] is called automatically, also in [Log.Close], so keep the state intact until
// Close returns. Appends continue during the upload, so return a copy or an immutable view. An
// exit cuts the upload off, so a short-lived program should call [Log.Checkpoint]. On S3, always
// set Snapshot, or every wake reads every batch.
//
// For a large state on disk, [Options.Resume] and [Log.Extend] transfer only changes.
//
// # History and deletion
//
// After [Store.SetRetention], each key records its history from its next Open. [Store.History]
// lists a key's earlier states, [Store.ExportAt] reads one, and [Store.RestoreAt] returns the key
// to one.
//
// A state that has expired cannot be read. Its bytes stay in the store until a checkpoint has
// replaced its log and [Store.Sweep] has run. For SQLite databases, [Store.Compact] and the owner
// write that checkpoint. Any other log keeps expired records until your code checkpoints it. To
// limit that, call Checkpoint when [Log.Overdue] is positive, and wake idle tenants with an alarm.
//
// [Store.Erase] is immediate and final by default. After [Store.SetKeepDeleted], it keeps a copy,
// which [Store.Undelete] brings back and [Store.Purge] removes.
//
// # Errors
//
// Backend calls are retried for 10 s. These errors need an action:
//
//   - [ErrBroken]: open the key with a new lease. A fleet does that for you.
//   - [ErrSealed]: open the key with a new lease. If that fails too, see "A seal above the
//     lease's epoch" in durable/README.md.
//   - [ErrForgotten]: if the forget was intended, call Erase or set [Options.DropForgotten].
//   - [ErrDamaged]: restore the key with 'tenure data restore'.
//   - [ErrWrongStore]: check the location and the volume. A fleet cannot be renamed, because its
//     name is part of its leases' keys.
//   - [ErrCheckpointRequired]: call Checkpoint. The error follows 1,000 tenures that have appended
//     without a checkpoint, or 50,000 if Snapshot is set and fails.
//
// # Backends
//
// The backends are [Dir], [PostgresIn], and package s3store, which takes your aws-sdk-go-v2
// client. Package durabletest tests a backend of your own.
//
// If the *sql.DB of PostgresIn connects to PgBouncer in transaction mode, add
// default_query_exec_mode=exec (pgx) or binary_parameters=yes (lib/pq) to its connection string.
// Without that, calls fail but damage nothing.
//
// docs/operations/stores.md has each backend's requirements, and
// durable/README.md describes the protocol and the formats.
package durable
