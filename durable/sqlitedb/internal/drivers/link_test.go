//go:build !lint

// The linters skip this file, because they would take minutes to analyze SQLite three times.

package drivers

import (
	"testing"

	_ "github.com/mattn/go-sqlite3"
	ncruces "github.com/ncruces/go-sqlite3" // its driver package would register mattn's name
	_ "modernc.org/sqlite"
)

func init() {
	openNcruces = func(t testing.TB, path string) app {
		conn, err := ncruces.Open("file:" + path)
		must(t, err)
		return app{conn.Exec, func() { conn.Close() }}
	}
}
