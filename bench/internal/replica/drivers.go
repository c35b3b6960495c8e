//go:build !lint

package replica

import (
	_ "github.com/mattn/go-sqlite3"
	_ "modernc.org/sqlite"
)
