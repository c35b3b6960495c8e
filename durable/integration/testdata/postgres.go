package main

import (
	"database/sql"

	_ "github.com/jackc/pgx/v5/stdlib"

	"example.com/tenure/durable"
)

// openBackend takes a PostgreSQL URL. This file replaces durable/internal/chaos/backend_test.go.
func openBackend(location string) (durable.Backend, error) {
	db, err := sql.Open("pgx", location)
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(16)
	db.SetMaxIdleConns(16)
	return durable.Postgres(db), nil
}
