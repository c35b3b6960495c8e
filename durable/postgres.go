package durable

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"iter"
	"strconv"
	"strings"
	"sync/atomic"
)

// PostgresSchema creates the tables of [Postgres]. Run it in a migration if the
// service's role may not create tables.
const PostgresSchema = `
CREATE TABLE IF NOT EXISTS tenure_heads (
	id      text COLLATE "C" PRIMARY KEY,
	version bigint NOT NULL,
	data    bytea NOT NULL
);
CREATE TABLE IF NOT EXISTS tenure_objects (
	id   text COLLATE "C",
	name text COLLATE "C",
	data bytea NOT NULL,
	PRIMARY KEY (id, name)
);
`

const (
	// createTables takes a lock because concurrent CREATE TABLE IF NOT EXISTS can fail.
	createTables = `DO $$ BEGIN
		IF to_regclass('tenure_heads') IS NULL THEN
			PERFORM pg_advisory_xact_lock(hashtext('tenure_heads'));` + PostgresSchema + `
		END IF;
	END $$`

	// syncCommit is a true condition that makes its statement commit synchronously,
	// whatever the session's setting.
	syncCommit = `set_config('synchronous_commit',
		CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true) <> ''`

	postgresPage = 1000
)

var errStandby = errors.New("the PostgreSQL server is a standby and may return stale data; connect to the primary")

// Postgres returns a backend that keeps its data in two tables on the connection's
// search_path, and creates them on first use. The caller chooses the driver and
// closes db. Every operation is a single statement, so a paused process holds no
// transaction open.
//
// db must connect to the primary. Writes commit synchronously even if
// synchronous_commit is off. A database failover is safe only to a synchronous standby.
func Postgres(db *sql.DB) Backend { return &postgresBackend{db: db} }

type postgresBackend struct {
	db        *sql.DB
	hasTables atomic.Bool
}

func (p *postgresBackend) ensureTables(ctx context.Context) error {
	if p.hasTables.Load() {
		return nil
	}
	if _, err := p.db.ExecContext(ctx, createTables); err != nil {
		return fmt.Errorf("find or create the PostgreSQL tables: %w", err)
	}
	p.hasTables.Store(true)
	return nil
}

// exec returns the number of rows changed.
func (p *postgresBackend) exec(ctx context.Context, statement string, args ...any) (int64, error) {
	if err := p.ensureTables(ctx); err != nil {
		return 0, err
	}
	result, err := p.db.ExecContext(ctx, statement, args...)
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}

// readRow runs a query for data and a version. The same statement checks for a
// standby, because each connection of a pool may reach a different server.
func (p *postgresBackend) readRow(ctx context.Context, query string, args ...any) ([]byte, string, error) {
	if err := p.ensureTables(ctx); err != nil {
		return nil, "", err
	}
	var (
		standby bool
		data    []byte
		version sql.NullString
	)
	row := p.db.QueryRowContext(ctx, `SELECT * FROM (SELECT pg_is_in_recovery()) server LEFT JOIN (`+query+`) found ON true`, args...)
	switch err := row.Scan(&standby, &data, &version); {
	case err != nil:
		return nil, "", err
	case standby:
		return nil, "", errStandby
	case !version.Valid:
		return nil, "", ErrAbsent
	}
	return data, version.String, nil
}

func (p *postgresBackend) Head(ctx context.Context, id string) ([]byte, string, error) {
	return p.readRow(ctx, `SELECT data, version FROM tenure_heads WHERE id = $1`, id)
}

func (p *postgresBackend) Swap(ctx context.Context, id, old string, data []byte) (string, error) {
	statement := `INSERT INTO tenure_heads SELECT $1::text, $2::bigint, $3::bytea WHERE ` + syncCommit + ` ON CONFLICT DO NOTHING`
	version := int64(1)
	if old != "" {
		previous, err := strconv.ParseInt(old, 10, 64)
		if err != nil {
			return "", ErrConflict
		}
		statement = `UPDATE tenure_heads SET version = $2, data = $3 WHERE id = $1 AND version = $2::bigint - 1 AND ` + syncCommit
		version = previous + 1
	}
	changed, err := p.exec(ctx, statement, id, version, data)
	if err == nil && changed == 0 {
		err = ErrConflict
	}
	return strconv.FormatInt(version, 10), err
}

func (p *postgresBackend) Put(ctx context.Context, id, name string, data []byte) error {
	_, err := p.exec(ctx, `INSERT INTO tenure_objects SELECT $1::text, $2::text, $3::bytea WHERE `+syncCommit+`
		ON CONFLICT (id, name) DO UPDATE SET data = excluded.data`, id, name, data)
	return err
}

func (p *postgresBackend) Get(ctx context.Context, id, name string) ([]byte, error) {
	data, _, err := p.readRow(ctx, `SELECT data, 0 FROM tenure_objects WHERE id = $1 AND name = $2`, id, name)
	return data, err
}

func (p *postgresBackend) Delete(ctx context.Context, id string, names []string) error {
	// Drivers disagree on array parameters, and names contain no commas.
	_, err := p.exec(ctx, `DELETE FROM tenure_objects WHERE id = $1 AND name = ANY (string_to_array($2, ',')) AND `+syncCommit, id, strings.Join(names, ","))
	return err
}

func (p *postgresBackend) List(ctx context.Context, id string) iter.Seq2[string, error] {
	return p.scan(ctx, `SELECT name FROM tenure_objects WHERE name > $1 AND id = $3 ORDER BY name LIMIT $2`, id)
}

func (p *postgresBackend) IDs(ctx context.Context) iter.Seq2[string, error] {
	return p.scan(ctx, `SELECT id FROM tenure_heads WHERE id > $1 ORDER BY id LIMIT $2`)
}

// scan pages through a query whose first parameters are a cursor and a limit. It
// holds no connection while it yields.
func (p *postgresBackend) scan(ctx context.Context, query string, args ...any) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for cursor := ""; ; {
			page, err := p.readColumn(ctx, query, append([]any{cursor, postgresPage}, args...)...)
			if err != nil {
				yield("", err)
				return
			}
			for _, cursor = range page {
				if !yield(cursor, nil) {
					return
				}
			}
			if len(page) < postgresPage {
				return
			}
		}
	}
}

func (p *postgresBackend) readColumn(ctx context.Context, query string, args ...any) ([]string, error) {
	if err := p.ensureTables(ctx); err != nil {
		return nil, err
	}
	rows, err := p.db.QueryContext(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	var values []string
	for rows.Next() {
		var value string
		if err := rows.Scan(&value); err != nil {
			return nil, err
		}
		values = append(values, value)
	}
	return values, rows.Err()
}
