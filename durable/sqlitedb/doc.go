// Package sqlitedb gives each key a SQLite database that follows its lease to any
// replica. It links no SQLite: the application opens [DB.Path] with any driver, in any
// process on the same host, and calls [DB.Sync] before it reveals what it has read or
// written. A fleet makes that call through fleet.Config.Sync.
//
//	store, err := sqlitedb.New(durableStore, sqlitedb.Config{Dir: "cache"})
//	db, err := store.Open(ctx, key, lease, sqlitedb.Options{Create: true})
//	pool, err := sql.Open("sqlite", db.Path())
//	_, err = pool.Exec("INSERT INTO ...")
//	err = db.Sync(ctx) // the insert now survives any change of owner
//
// The package copies committed pages from the database's write-ahead log (WAL) to a
// [durable.Log]. The local file is only a cache, so use PRAGMA synchronous=OFF.
//
// Everything except [Export] needs Linux, or macOS for development. Package app does the setup
// for you. durable/sqlitedb/README.md describes the protocol and the format.
//
// # Rules
//
//   - Set fleet.Config.Sync, or responses do not wait for durability.
//   - Call Sync yourself before an outside effect, such as an email, a write to a hijacked
//     connection, or gRPC metadata that depends on a commit. Other commits become durable within
//     about a second.
//   - Make writes idempotent. After a 503, the commit may or may not have survived.
//   - Give fleet.Config.NextAlarm its own sql.DB, with query_only and a busy_timeout. Every
//     response waits for it, so on the handlers' connection, one slow query would fail the
//     tenant's other requests.
//   - Close your connections before the [DB].
//   - Provide a writable /tmp, or set SQLITE_TMPDIR. Otherwise large sorts, CREATE INDEX and
//     VACUUM fail with "disk I/O error".
//   - Leave WAL mode, locking and wal_autocheckpoint on. A connection that leaves WAL mode or
//     ignores locks fails at that statement. immutable=1 is not detected, and reads old data.
//   - With several writing connections, set a busy timeout and use SQLite 3.51.3 or later, which
//     fixes a race between checkpoints and writes.
//
// # Import and export
//
// Copy a database with [Export] or VACUUM INTO. Opening Path as a plain file drops the locks of
// the process's own connections. Never copy a file over Path: the tenant then reloads its
// database from the store.
//
// [Options.Import] starts a new tenant from a file. Remove the file afterwards, or it would also
// revive the tenant after a deletion. Open refuses a file that is missing, in use, truncated,
// structurally damaged or too large. It does not compare rows with indexes, so run
// PRAGMA integrity_check first.
//
// # The cache
//
// A replica keeps the files of closed databases, so that a tenant that wakes there again needs
// no download. Set [Config.MinFreeBytes] above your largest transaction. The cache checks the
// free space at startup, during a download, and every 100 ms. If it is empty and less than 64 MiB
// is free, or 10% of a small volume, the fleet's status reports a full volume.
//
// # Limits
//
//   - A wake without the cache downloads the whole database, as after a crash. Plan for up to
//     1 GB. If Open or Warm runs out of time, the next attempt on that replica continues the
//     download, unless the cache has deleted it to free space.
//   - Warm must finish within the fleet's limit, 30 s by default, or the tenant does not move.
//   - Each commit uploads at least one page.
//   - If the WAL outgrows its database by [Config.MaxWALBytes], transactions fail, and the next
//     request reopens the tenant. An endless read can cause that. So can rewriting a large
//     database twice in a row, as in a migration and a VACUUM, because no checkpoint runs while
//     a snapshot uploads. For such work, set the limit above the database's size.
//   - PRAGMA wal_checkpoint with FULL, RESTART or TRUNCATE can wait for the busy timeout and
//     report busy.
//   - An open tenant needs three file descriptors, and each connection up to three more.
//   - If a program such as 'dd conv=notrunc' overwrites an open database in place, the replica
//     may notice late. Commits that precede the detection can be based on the wrong pages.
//   - Attached databases are not stored. Encrypted databases are not supported.
//   - A new database already has its first page, so PRAGMA auto_vacuum has no effect until a
//     VACUUM. Run both before the first migration.
//   - Only an import can choose a page size other than 4 KiB.
package sqlitedb
