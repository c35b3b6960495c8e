// Package app runs a service in which each tenant has its own SQLite database, durable
// jobs and typed methods. It connects packages service, fleet and sqlitedb.
//
//	notes := app.New("notes", "sqlite", `CREATE TABLE note (text TEXT)`)
//	mux, user := http.NewServeMux(), fleet.PathValue("user")
//	mux.Handle("PUT /{user}", notes.HandleCreate(user))
//	mux.Handle("POST /{user}", notes.Handle(user, addNote))
//	notes.Main(mux)
//
// The package links no SQLite. Import a database/sql driver with SQLite 3.37 or later,
// such as modernc.org/sqlite, github.com/mattn/go-sqlite3 or github.com/ncruces/go-sqlite3.
//
// It needs Linux, or macOS for development.
// docs/guides/app.md is the guide, and app/README.md defines the
// stored format.
package app
