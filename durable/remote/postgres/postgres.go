// Package postgres opens a store at a postgres:// URL, with the driver pgx.
//
//	schemes := durable.Schemes{"postgres": postgres.Open, "postgresql": postgres.Open}
package postgres

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"example.com/tenure/durable"
)

const (
	defaultConnections  = "16"
	connectionsVariable = "TENURE_POOL_MAX_CONNS"
	connectionLifetime  = 30 * time.Minute
	idleLifetime        = 30 * time.Second // returns the connections of a burst to the server
	dialTimeout         = 4 * time.Second  // during a failover the old address may not respond
)

var errSyntax = errors.New("invalid URL or connection settings; want postgres://USER:PASSWORD@HOST:PORT/DATABASE?sslmode=MODE, with special characters percent-encoded, such as %40 for @")

// causes translates parts of pgx's messages. The messages themselves can quote a password.
var causes = [][2]string{
	{"sslmode is invalid", "sslmode must be disable, allow, prefer, require, verify-ca or verify-full"},
	{"unable to read CA file", "sslrootcert must name a readable file"},
	{"unable to add CA", "sslrootcert must name a file of PEM certificates"},
	{"invalid sslcertmode", "sslcertmode is invalid"},
	{"failed to configure TLS", "sslcert and sslkey must name a readable PEM certificate and its key, and sslpassword must decrypt the key"},
	{"invalid connect_timeout", "connect_timeout must be a number of seconds"},
	{"unknown target_session_attrs", "target_session_attrs is invalid; use read-write"},
	{"unknown channel_binding", "channel_binding must be disable, prefer or require"},
	{"invalid default_query_exec_mode", "default_query_exec_mode must be exec, cache_statement, cache_describe, describe_exec or simple_protocol"},
	{"failed to read service", "service must name a section of a readable service file"},
}

// Open is a [durable.Opener]. It accepts pgx's parameters, environment variables and
// password file, and two parameters of its own:
//
//	schema          the schema of the tables (default: the connection's current schema)
//	pool_max_conns  the limit of connections (default $TENURE_POOL_MAX_CONNS, or else 16)
//
// Unless the URL sets default_query_exec_mode, a direct connection uses prepared statements and
// LZ4 compression. One through a pooler keeps no session state.
func Open(_ context.Context, url string) (durable.Backend, func() error, error) {
	config, err := parse(url)
	if err != nil {
		return nil, nil, err
	}
	connections, err := poolSize(config)
	if err != nil {
		return nil, nil, err
	}
	schema := config.RuntimeParams["schema"]
	delete(config.RuntimeParams, "schema")
	delete(config.RuntimeParams, "pool_max_conns")
	if dial := config.DialFunc; config.ConnectTimeout == 0 {
		config.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, dialTimeout)
			defer cancel()
			return dial(ctx, network, addr)
		}
	}

	connector := stdlib.GetConnector(*config)
	if !strings.Contains(url, "default_query_exec_mode=") {
		connector = preferDirect(*config)
	}
	db := sql.OpenDB(connector)
	db.SetMaxOpenConns(connections)
	db.SetMaxIdleConns(connections)
	db.SetConnMaxLifetime(connectionLifetime)
	db.SetConnMaxIdleTime(idleLifetime)
	if schema != "" {
		return durable.PostgresIn(db, schema), db.Close, nil
	}
	return durable.Postgres(db), db.Close, nil
}

func parse(url string) (*pgx.ConnConfig, error) {
	config, err := pgx.ParseConfig(url)
	if err != nil {
		for _, cause := range causes {
			if strings.Contains(err.Error(), cause[0]) {
				return nil, errors.New(cause[1])
			}
		}
	}
	if err != nil || splitsPassword(config) {
		return nil, errSyntax
	}
	return config, nil
}

func poolSize(config *pgx.ConnConfig) (int, error) {
	name := "pool_max_conns"
	text, given := config.RuntimeParams[name]
	if !given {
		name, text = connectionsVariable, cmp.Or(strings.TrimSpace(os.Getenv(connectionsVariable)), defaultConnections)
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 {
		return 0, fmt.Errorf("%s %q: must be a whole number from 1", name, text)
	}
	return n, nil
}

// splitsPassword reports whether the @ that ends the password was parsed as part of
// something else. The rest of the password would then be sent to a name server, and
// appear in errors.
func splitsPassword(config *pgx.ConnConfig) bool {
	hosts, values := []string{config.Host}, []string{config.Database}
	for _, fallback := range config.Fallbacks {
		hosts = append(hosts, fallback.Host)
	}
	for name, value := range config.RuntimeParams {
		hosts, values = append(hosts, name), append(values, value)
	}
	return slices.ContainsFunc(hosts, func(host string) bool {
		return strings.LastIndex(host, "@") > 0 && host[0] != '/' // a socket's name is unrestricted
	}) || slices.ContainsFunc(values, func(value string) bool {
		_, rest, _ := strings.Cut(value, "@")
		return strings.ContainsAny(rest, ":/")
	})
}
