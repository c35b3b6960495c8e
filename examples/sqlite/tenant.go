package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"

	"example.com/tenure/durable/sqlitedb"
)

type tenant struct {
	file *sqlitedb.DB
	db   *sql.DB
}

// migrations only grows. PRAGMA user_version counts those that a database has had.
var migrations = []string{
	`CREATE TABLE expenses(id TEXT PRIMARY KEY, category TEXT NOT NULL, cents INTEGER NOT NULL)`,
	`CREATE INDEX expenses_by_category ON expenses(category, cents)`,
}

func connect(ctx context.Context, file *sqlitedb.DB) (*tenant, error) {
	dsn := url.URL{Scheme: "file", Path: file.Path(), RawQuery: "_pragma=synchronous(off)"}
	db, err := sql.Open("sqlite", dsn.String())
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	db.SetMaxOpenConns(1)
	if err := migrate(ctx, db); err != nil {
		return nil, errors.Join(err, db.Close(), file.Close())
	}
	return &tenant{file, db}, nil
}

func migrate(ctx context.Context, db *sql.DB) error {
	var version int
	if err := db.QueryRowContext(ctx, "PRAGMA user_version").Scan(&version); err != nil {
		return err
	}
	for ; version < len(migrations); version++ {
		script := fmt.Sprintf("BEGIN; %s; PRAGMA user_version = %d; COMMIT", migrations[version], version+1)
		if _, err := db.ExecContext(ctx, script); err != nil {
			return fmt.Errorf("migration %d: %w", version+1, err)
		}
	}
	return nil
}

// putExpense is idempotent, so a client can repeat it after a 503.
func putExpense(w http.ResponseWriter, r *http.Request, t *tenant) error {
	category := r.FormValue("category")
	cents, err := strconv.ParseInt(r.FormValue("cents"), 10, 32)
	if err != nil || cents < 1 || category == "" || len(category) > 100 {
		http.Error(w, "category must have 1 to 100 bytes, and cents must be from 1 to 2147483647", http.StatusBadRequest)
		return nil
	}
	_, err = t.db.ExecContext(r.Context(), "INSERT OR REPLACE INTO expenses VALUES(?, ?, ?)", r.PathValue("id"), category, cents)
	return err // the fleet responds once the row is durable
}

type total struct {
	Category string  `json:"category"`
	Cents    int64   `json:"cents"`
	Percent  float64 `json:"percent"`
}

// report responds with the total of each category, largest first.
func report(w http.ResponseWriter, r *http.Request, t *tenant) error {
	rows, err := t.db.QueryContext(r.Context(), `
		SELECT category, sum(cents), round(100.0 * sum(cents) / sum(sum(cents)) OVER (), 1)
		FROM expenses GROUP BY category ORDER BY 2 DESC, 1`)
	if err != nil {
		return err
	}
	defer rows.Close()
	totals := []total{}
	for rows.Next() {
		var row total
		if err := rows.Scan(&row.Category, &row.Cents, &row.Percent); err != nil {
			return err
		}
		totals = append(totals, row)
	}
	w.Header().Set("Content-Type", "application/json")
	return errors.Join(rows.Err(), json.NewEncoder(w).Encode(totals))
}
