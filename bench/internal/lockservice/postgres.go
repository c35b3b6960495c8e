package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

const schema = `SELECT pg_advisory_xact_lock(0, 0);
CREATE TABLE IF NOT EXISTS lists (key text PRIMARY KEY, items bigint[]);
CREATE TABLE IF NOT EXISTS jobs (key text, value bigint, due timestamptz, PRIMARY KEY (key, value))`

// A postgresStore owns a key for as long as a session holds the key's advisory lock. It
// sends the key's statements on that session, so they fail once the lock is lost. Its bugs are:
//
//   - pool: writes use a connection other than the lock's
//     (https://github.com/rails/rails/pull/58658).
//   - cached-read: reads come from memory until a ping notices that the session has ended
//     (https://github.com/madelson/DistributedLock/issues/230).
//   - no-reload: the schedule is loaded only in a process's first TTL, and not at a later takeover.
//   - old-timers: timers still run their work after the lock is lost
//     (https://github.com/bensheldon/good_job/issues/90).
type postgresStore struct {
	pool    *pgxpool.Pool
	started time.Time
	owned   sync.Map // *ownership by key
}

// An ownership is one session's hold on a key. The key's turn guards it.
type ownership struct {
	*pgx.Conn
	key   string
	items []int64
}

func openPostgres() (store, error) {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, *postgresURL)
	if err != nil {
		return nil, err
	}
	s := &postgresStore{pool: pool, started: time.Now()}
	go s.keepLocks()
	return s, nil
}

// keepLocks pings the sessions, and takes over the keys that have lost their owner.
func (s *postgresStore) keepLocks() {
	var created bool
	for ; ; time.Sleep(*ttl / 4) {
		ctx, cancel := context.WithTimeout(context.Background(), *ttl)
		if !created {
			_, err := s.pool.Exec(ctx, schema)
			created = err == nil
		}
		rows, _ := s.pool.Query(ctx, `SELECT key FROM lists l WHERE NOT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory'
			AND objid = hashtext(l.key)::oid AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))`)
		free, _ := pgx.CollectRows(rows, pgx.RowTo[string]) // the next round tries again
		for _, key := range free {
			done := takeTurn(key)
			_, _ = s.own(ctx, key)
			done()
		}
		cancel()
	}
}

// own returns the key's session, and locks and loads the key if there is none.
func (s *postgresStore) own(ctx context.Context, key string) (*ownership, error) {
	if o, ok := s.owned.Load(key); ok && !o.(*ownership).IsClosed() {
		return o.(*ownership), nil
	}
	var free bool // a connection for each refused request would be expensive
	if err := s.pool.QueryRow(ctx, "SELECT pg_try_advisory_xact_lock(1, hashtext($1))", key).Scan(&free); err != nil {
		return nil, err
	} else if !free {
		return nil, errLocked
	}
	conn, err := pgx.Connect(ctx, *postgresURL)
	if err != nil {
		return nil, err
	}
	o := &ownership{Conn: conn, key: key}
	if err := s.load(ctx, o); err != nil {
		_ = conn.Close(ctx) // which releases the lock
		return nil, err
	}
	s.owned.Store(key, o)
	go o.ping()
	return o, nil
}

func (s *postgresStore) load(ctx context.Context, o *ownership) error {
	if _, err := o.Exec(ctx, fmt.Sprint("SET idle_session_timeout = ", idleTimeout.Milliseconds())); err != nil {
		return err
	}
	var locked bool
	if err := o.QueryRow(ctx, "SELECT pg_try_advisory_lock(1, hashtext($1))", o.key).Scan(&locked); err != nil {
		return err
	} else if !locked {
		return errLocked
	}
	err := o.QueryRow(ctx, "INSERT INTO lists VALUES ($1, '{}') ON CONFLICT (key) DO UPDATE SET key = $1 RETURNING items", o.key).Scan(&o.items)
	if err != nil || *bug == "no-reload" && time.Since(s.started) > *ttl {
		return err
	}
	var value int64
	var due time.Time
	rows, _ := o.Query(ctx, "SELECT value, due FROM jobs WHERE key = $1", o.key)
	_, err = pgx.ForEachRow(rows, []any{&value, &due}, func() error {
		s.schedule(o, value, due)
		return nil
	})
	return err
}

// ping keeps the session alive. The driver closes a connection that fails.
func (o *ownership) ping() {
	for alive := true; alive; {
		time.Sleep(*ttl / 4)
		done := takeTurn(o.key)
		ctx, cancel := context.WithTimeout(context.Background(), *ttl)
		alive = o.Ping(ctx) == nil
		cancel()
		done()
	}
}

func (s *postgresStore) add(ctx context.Context, key string, value int64) error {
	o, err := s.own(ctx, key)
	if err != nil {
		return err
	}
	if *delay > 0 {
		due := time.Now().Add(*delay)
		if _, err := o.Exec(ctx, "INSERT INTO jobs VALUES ($1, $2, $3)", key, value, due); err != nil {
			return err
		}
		s.schedule(o, value, due)
		return nil
	}
	exec := o.Exec
	if *bug == "pool" {
		exec = s.pool.Exec
	}
	items := append(o.items, value)
	if _, err := exec(ctx, "UPDATE lists SET items = $2 WHERE key = $1", key, items); err != nil {
		_ = o.Close(ctx) // the outcome is unknown, so the key must be loaded again
		return err
	}
	o.items = items
	return nil
}

// schedule runs a job when it is due. If that fails, the session ends, and the next owner runs it.
func (s *postgresStore) schedule(o *ownership, value int64, due time.Time) {
	time.AfterFunc(time.Until(due), func() {
		defer takeTurn(o.key)()
		ctx, cancel := context.WithTimeout(context.Background(), *ttl)
		defer cancel()
		exec := o.Exec
		if *bug == "old-timers" && o.IsClosed() {
			exec = s.pool.Exec
		}
		const run = "WITH done AS (DELETE FROM jobs WHERE key = $1 AND value = $2) UPDATE lists SET items = items || $2::bigint WHERE key = $1"
		if _, err := exec(ctx, run, o.key, value); err != nil {
			_ = o.Close(ctx)
		}
	})
}

func (s *postgresStore) list(ctx context.Context, key string) (items []int64, err error) {
	o, err := s.own(ctx, key)
	if err != nil {
		return nil, err
	}
	if *bug == "cached-read" {
		return o.items, nil
	}
	err = o.QueryRow(ctx, "SELECT items FROM lists WHERE key = $1", key).Scan(&items)
	return items, err
}
