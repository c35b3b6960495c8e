package sqlitehook

import "io"

// A Database is built from a log in a temporary file, without SQLite.
type Database interface {
	Restore(snapshot io.Reader) error
	Apply(record []byte) error
	// Snapshot returns a full snapshot, or nil if the log has no database yet.
	Snapshot() io.Reader
	// Close removes the file.
	Close()
}

// NewDatabase returns an empty Database, or nil if a log that starts with those bytes is not
// that of a SQLite database. It is nil unless package sqlitedb is linked.
var NewDatabase func(start []byte) (Database, error)
