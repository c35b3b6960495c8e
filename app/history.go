package app

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
)

const migrationSchema = `CREATE TABLE IF NOT EXISTS _tenure_migrations (number INTEGER PRIMARY KEY, sha256 TEXT NOT NULL) STRICT;`

// A history is what a database records of its migrations.
type history struct {
	userVersion int
	highest     int            // of the numbers in digests, or 0
	digests     map[int]string // by number; an imported database may lack some
}

func readHistory(ctx context.Context, conn *sql.Conn) (history, error) {
	h := history{digests: make(map[int]string)}
	if err := conn.QueryRowContext(ctx, `PRAGMA user_version`).Scan(&h.userVersion); err != nil {
		return h, err
	}
	if h.userVersion < 0 {
		return h, fmt.Errorf("PRAGMA user_version is %d, but must count the migrations", h.userVersion)
	}
	if _, err := conn.ExecContext(ctx, migrationSchema); err != nil {
		return h, err
	}
	rows, err := conn.QueryContext(ctx, `SELECT number, sha256 FROM _tenure_migrations`)
	if err != nil {
		return h, err
	}
	defer rows.Close()
	for rows.Next() {
		var number int
		var completed string
		if err := rows.Scan(&number, &completed); err != nil {
			return h, err
		}
		h.digests[number] = completed
		h.highest = max(h.highest, number)
	}
	return h, rows.Err()
}

// count returns the number of completed migrations.
func (h history) count() int { return max(h.userVersion, h.highest) }

// compare returns the first script of the list that differs from the completed one. It fails
// if that one has another number now, as after a merge of two branches, because the count
// would then skip one script and repeat another.
func (h history) compare(listed []script) (difference, err error) {
	for i := range listed {
		completed, recorded := h.digests[i+1]
		if !recorded || listed[i].matches(completed) {
			continue
		}
		if moved := slices.IndexFunc(listed, func(s script) bool { return s.matches(completed) }); moved >= 0 {
			return nil, fmt.Errorf("migration %d has already run as migration %d; restore the order of the list, and only append to it", moved+1, i+1)
		}
		if difference == nil {
			difference = fmt.Errorf("migration %d differs from the script that this database has run; restore that script, and append the change as a new migration", i+1)
		}
	}
	return difference, nil
}

// skipped returns an error if the database is ahead only because another program has used
// user_version, for example for a date.
func (h history) skipped(listed int) error {
	if h.userVersion <= listed || h.highest >= listed {
		return nil
	}
	return fmt.Errorf("PRAGMA user_version is %d, so migrations from %d on were skipped although none of them is recorded; set it to the number of completed migrations", h.userVersion, h.highest+1)
}
