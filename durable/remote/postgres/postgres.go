// Package postgres opens a store at a postgres:// URL, with the driver pgx.
//
//	schemes := durable.Schemes{"postgres": postgres.Open, "postgresql": postgres.Open}
package postgres

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"example.com/tenure/durable"
)

const (
	defaultConnections = 16
	connectionLifetime = 30 * time.Minute
)

// Open is a [durable.Opener]. It accepts libpq's parameters, environment variables and
// password file, and two parameters of its own:
//
//	schema          the schema of the tables (default: the connection's current schema)
//	pool_max_conns  the limit of connections (default 16)
//
// By default it uses no named prepared statements, so it works behind a transaction pooler.
// Without a pooler, pgx's default_query_exec_mode=cache_statement saves the server CPU time.
func Open(_ context.Context, url string) (durable.Backend, func() error, error) {
	config, err := pgx.ParseConfig(url)
	if err != nil { // pgx's message can quote parts of a malformed password
		return nil, nil, errors.New("invalid URL or connection settings; want postgres://USER:PASSWORD@HOST:PORT/DATABASE?sslmode=MODE, with special characters percent-encoded and any certificate files readable")
	}
	connections := defaultConnections
	if text, ok := config.RuntimeParams["pool_max_conns"]; ok {
		if connections, err = strconv.Atoi(text); err != nil || connections < 1 {
			return nil, nil, fmt.Errorf("pool_max_conns %q: must be a whole number from 1", text)
		}
	}
	schema := config.RuntimeParams["schema"]
	delete(config.RuntimeParams, "schema")
	delete(config.RuntimeParams, "pool_max_conns")
	config.DefaultQueryExecMode = execMode(url, config)

	db := stdlib.OpenDB(*config)
	db.SetMaxOpenConns(connections)
	db.SetMaxIdleConns(connections)
	db.SetConnMaxLifetime(connectionLifetime)
	if schema != "" {
		return durable.PostgresIn(db, schema), db.Close, nil
	}
	return durable.Postgres(db), db.Close, nil
}

// execMode replaces pgx's default, which a transaction pooler breaks, unless url sets a mode.
func execMode(url string, parsed *pgx.ConnConfig) pgx.QueryExecMode {
	if strings.Contains(url, "default_query_exec_mode=") {
		return parsed.DefaultQueryExecMode
	}
	return pgx.QueryExecModeExec
}
