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
// Everything except [Export] needs Linux, or macOS for development. docs/guides/sqlite.md is
// the guide, and docs/design/sqlite.md describes the protocol and the format.
package sqlitedb
