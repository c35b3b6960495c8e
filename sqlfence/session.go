package sqlfence

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"math"
	"sync"
	"time"
)

// A sessionPool is the pool for MySQL and MariaDB, which have no settings for a single transaction.
// It changes a connection's settings before each transaction, and restores them afterwards.
type sessionPool struct {
	sqlPool
	change  string // a format that takes the idle timeout and the lock timeout, in seconds
	restore string
}

// newSessionPool also turns autocommit off. A statement that follows a deadlock would otherwise
// commit immediately, without the row lock.
func newSessionPool(db *sql.DB, timeouts []string) sessionPool {
	p := sessionPool{
		sqlPool: sqlPool{db: db},
		change:  `SET @tenure_autocommit = @@autocommit, autocommit = 0`,
		restore: `SET autocommit = @tenure_autocommit`,
	}
	lower := func(variable, limit string) {
		p.change += fmt.Sprintf(`, @tenure_%[1]s = @@%[1]s, %[1]s = CAST(LEAST(@@%[1]s, %[2]s) AS UNSIGNED)`, variable, limit)
		p.restore += fmt.Sprintf(`, %[1]s = @tenure_%[1]s`, variable)
	}
	for _, variable := range timeouts {
		lower(variable, "%[1]d")
	}
	lower("innodb_lock_wait_timeout", "%[2]d")
	return p
}

func (p sessionPool) begin(ctx context.Context, options *sql.TxOptions, l limits) (*sql.Tx, transaction, error) {
	conn, err := p.db.Conn(ctx)
	if err != nil {
		return nil, nil, err
	}
	if _, err := conn.ExecContext(ctx, fmt.Sprintf(p.change, seconds(l.idle), seconds(l.lockWait))); err != nil {
		discard(conn)
		return nil, nil, err
	}
	// Package sql offers no way to wait for its own rollback of a cancelled transaction.
	tx, err := conn.BeginTx(context.WithoutCancel(ctx), options)
	if err != nil {
		discard(conn)
		return nil, nil, err
	}
	s := &sessionTx{sqlQuerier: sqlQuerier{tx}, tx: tx, conn: conn, restore: p.restore}
	s.unwatch = context.AfterFunc(ctx, func() { _ = s.rollback(ctx) }) // After a failure, end closes the connection.
	return tx, s, nil
}

func seconds(d time.Duration) int {
	return int(math.Ceil(d.Seconds()))
}

// A sessionTx is a transaction on a connection with changed settings.
type sessionTx struct {
	sqlQuerier
	tx      *sql.Tx
	conn    *sql.Conn
	restore string
	unwatch func() bool

	mu    sync.Mutex // held during a commit or a rollback
	ended bool       // whether the server has confirmed either
}

func (s *sessionTx) commit(context.Context) error {
	return s.finish(s.tx.Commit)
}

func (s *sessionTx) rollback(context.Context) error {
	return s.finish(s.tx.Rollback)
}

func (s *sessionTx) finish(commitOrRollback func() error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := commitOrRollback()
	if err == nil {
		s.ended = true
	}
	return err
}

func (s *sessionTx) end(ctx context.Context) {
	defer s.conn.Close()
	s.unwatch()
	_ = s.rollback(ctx)
	if !s.ended { // Turning autocommit on would commit a transaction that is still open.
		discard(s.conn)
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), restoreTimeout)
	defer cancel()
	if _, err := s.conn.ExecContext(ctx, s.restore); err != nil {
		discard(s.conn)
	}
}

// restoreTimeout is the time after which closing a connection is better than waiting for its settings.
const restoreTimeout = 5 * time.Second

// discard closes a connection instead of returning it to the pool.
func discard(conn *sql.Conn) {
	_ = conn.Raw(func(any) error { return driver.ErrBadConn })
}
