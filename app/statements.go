package app

import (
	"context"
	"database/sql/driver"
	"slices"
	"strings"
	"sync/atomic"
)

// A compiled statement takes about 5 KiB outside Go's heap. Each connection has a few slots for
// them, and gains more as it evicts statements, so that busy tenants get the shared slots first.
const (
	ownSlots         = 4
	maxSlots         = 32   // of one connection
	sharedSlots      = 1024 // of the process
	evictionsPerSlot = 16

	// maxStatementBytes limits a kept statement's text, and also its arguments, of which
	// mattn holds a copy until the next run.
	maxStatementBytes = 4096
)

var sharedSlotsInUse atomic.Int32

type contextConn interface {
	driver.Conn
	driver.ConnBeginTx
	driver.ConnPrepareContext
	driver.ExecerContext
}

type contextStmt interface {
	driver.Stmt
	driver.StmtExecContext
	driver.StmtQueryContext
}

// A cachingConn compiles a repeated statement once. After driver.ErrSkip, package sql prepares,
// runs and closes a statement, and closing returns it to the cache. That package also
// serializes all calls on a connection and its statements.
type cachingConn struct {
	contextConn
	idle      []*cachedStmt // the least recently used first; none is running
	shared    int32         // the slots that it has gained
	evictions int
}

// A cachingDriver gives each connection a cache, if the connection has the necessary methods.
type cachingDriver struct{ driver.Driver }

func (d cachingDriver) Open(dsn string) (driver.Conn, error) {
	conn, err := d.Driver.Open(dsn)
	if c, ok := conn.(contextConn); ok && err == nil {
		return &cachingConn{contextConn: c}, nil
	}
	return conn, err
}

// classify reports whether a query can be kept, and whether it may return rows. It refuses
// scripts, and pragmas, which take effect when they are compiled. It also refuses "SELECT *",
// because some drivers count the columns before they notice a changed schema.
func classify(query string) (reusable, hasRows bool) {
	if len(query) > maxStatementBytes {
		return false, false
	}
	text := strings.TrimSpace(query)
	for strings.HasPrefix(text, "--") {
		_, text, _ = strings.Cut(text, "\n")
		text = strings.TrimSpace(text)
	}
	text = strings.ToLower(strings.TrimSuffix(text, ";"))
	if strings.Contains(text, ";") || strings.Count(text, "*") > strings.Count(text, "(*)") {
		return false, false
	}
	switch strings.TrimSuffix(text, strings.TrimLeft(text, "abcdefghijklmnopqrstuvwxyz")) {
	case "select", "with":
		return true, true
	case "insert", "update", "delete", "replace":
		return true, strings.Contains(text, "returning")
	}
	return false, false
}

func (c *cachingConn) find(query string) int {
	return slices.IndexFunc(c.idle, func(s *cachedStmt) bool { return s.query == query })
}

// load returns an idle statement for the query, or nil. The driver then runs the query in its
// own way, and reports any error.
func (c *cachingConn) load(ctx context.Context, query string) *cachedStmt {
	if i := c.find(query); i >= 0 {
		return c.idle[i]
	}
	reusable, hasRows := classify(query)
	if !reusable {
		return nil
	}
	// modernc takes a space after the semicolon for a script, which it compiles at every run.
	prepared, err := c.contextConn.PrepareContext(ctx, strings.TrimRight(query, " \t\r\n"))
	if err != nil {
		return nil
	}
	inner, ok := prepared.(contextStmt)
	if !ok {
		_ = prepared.Close() // it has not run
		return nil
	}
	s := &cachedStmt{contextStmt: inner, conn: c, query: query, hasRows: hasRows}
	c.keep(s)
	return s
}

func (c *cachingConn) keep(s *cachedStmt) {
	if len(c.idle) == ownSlots+int(c.shared) {
		_ = c.idle[0].contextStmt.Close() // it can only repeat the error of its last run
		c.idle = slices.Delete(c.idle, 0, 1)
		c.countEviction()
	}
	c.idle = append(c.idle, s)
}

func (c *cachingConn) countEviction() {
	c.evictions++
	if c.evictions%evictionsPerSlot != 0 || ownSlots+c.shared == maxSlots {
		return
	}
	inUse := sharedSlotsInUse.Add(1)
	if inUse > sharedSlots {
		sharedSlotsInUse.Add(-1)
		return
	}
	c.shared++
}

func (c *cachingConn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	s := c.load(ctx, query)
	if s.accepts(args) {
		return nil, driver.ErrSkip
	}
	return c.contextConn.ExecContext(ctx, query, args)
}

func (c *cachingConn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	s := c.load(ctx, query)
	if direct, ok := c.contextConn.(driver.QueryerContext); ok && !s.accepts(args) {
		return direct.QueryContext(ctx, query, args)
	}
	return nil, driver.ErrSkip
}

func (c *cachingConn) PrepareContext(ctx context.Context, query string) (driver.Stmt, error) {
	i := c.find(query)
	if i < 0 {
		return c.contextConn.PrepareContext(ctx, query)
	}
	s := c.idle[i]
	c.idle = slices.Delete(c.idle, i, i+1)
	return s, nil
}

func (c *cachingConn) Close() error {
	for _, s := range c.idle {
		_ = s.contextStmt.Close() // as in keep
	}
	c.idle = nil
	sharedSlotsInUse.Add(-c.shared)
	c.shared = 0
	return c.contextConn.Close()
}

func (c *cachingConn) IsValid() bool {
	v, ok := c.contextConn.(driver.Validator)
	return !ok || v.IsValid()
}

func (c *cachingConn) ResetSession(ctx context.Context) error {
	if r, ok := c.contextConn.(driver.SessionResetter); ok {
		return r.ResetSession(ctx)
	}
	return nil
}

func (c *cachingConn) CheckNamedValue(v *driver.NamedValue) error {
	if checker, ok := c.contextConn.(driver.NamedValueChecker); ok {
		return checker.CheckNamedValue(v)
	}
	return driver.ErrSkip
}

// A cachedStmt returns to its connection's cache when it is closed.
type cachedStmt struct {
	contextStmt
	conn    *cachingConn
	query   string
	hasRows bool
	discard bool // a run may have left locks or arguments behind
}

// accepts reports whether package sql would run s, which may be nil, with the arguments.
// Without a statement, some drivers ignore surplus arguments.
func (s *cachedStmt) accepts(args []driver.NamedValue) bool {
	return s != nil && (s.NumInput() < 0 || s.NumInput() == len(args))
}

// ExecContext discards a statement with rows, because mattn leaves it running at the first
// row. It would prevent the commit, or show its snapshot to later transactions.
func (s *cachedStmt) ExecContext(ctx context.Context, args []driver.NamedValue) (driver.Result, error) {
	s.discard = true // also after a panic
	result, err := s.contextStmt.ExecContext(ctx, args)
	s.discard = err != nil || s.hasRows || isLarge(args)
	return result, err
}

func (s *cachedStmt) QueryContext(ctx context.Context, args []driver.NamedValue) (driver.Rows, error) {
	s.discard = true // also after a panic
	rows, err := s.contextStmt.QueryContext(ctx, args)
	s.discard = err != nil || isLarge(args)
	return rows, err
}

func (s *cachedStmt) CheckNamedValue(v *driver.NamedValue) error {
	if checker, ok := s.contextStmt.(driver.NamedValueChecker); ok {
		return checker.CheckNamedValue(v)
	}
	return s.conn.CheckNamedValue(v)
}

func (s *cachedStmt) Close() error {
	if s.discard {
		return s.contextStmt.Close()
	}
	s.conn.keep(s)
	return nil
}

func isLarge(args []driver.NamedValue) bool {
	size := 0
	for _, arg := range args {
		switch value := arg.Value.(type) {
		case string:
			size += len(value)
		case []byte:
			size += len(value)
		}
	}
	return size > maxStatementBytes
}
