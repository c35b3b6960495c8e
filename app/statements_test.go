package app

import (
	"context"
	"database/sql/driver"
	"fmt"
	"testing"
)

// A countingConn counts its statements, which cannot run.
type countingConn struct {
	contextConn
	compiled, open int
}

type countedStmt struct {
	contextStmt
	conn *countingConn
}

func (c *countingConn) PrepareContext(context.Context, string) (driver.Stmt, error) {
	c.compiled++
	c.open++
	return countedStmt{conn: c}, nil
}

func (c *countingConn) Close() error { return nil }

func (s countedStmt) Close() error {
	s.conn.open--
	return nil
}

func loadQueries(t *testing.T, c *cachingConn, n int) {
	for i := range n {
		c.load(t.Context(), fmt.Sprint("SELECT ", i))
	}
}

func TestBusyConnectionStopsCompiling(t *testing.T) {
	counts := new(countingConn)
	c := &cachingConn{contextConn: counts}
	defer c.Close()
	for range 20 {
		counts.compiled = 0
		loadQueries(t, c, maxSlots)
	}
	if counts.compiled > 0 {
		t.Errorf("the last round compiled %d statements", counts.compiled)
	}
}

func TestStatementsAreLimitedForTheProcess(t *testing.T) {
	counts := new(countingConn)
	for _, c := range []struct{ connections, want int }{{100, 100*ownSlots + sharedSlots}, {1, maxSlots}} {
		conns := make([]cachingConn, c.connections)
		for i := range conns {
			conns[i].contextConn = counts
			loadQueries(t, &conns[i], 1000)
		}
		if counts.open != c.want {
			t.Errorf("%d connections keep %d statements, want %d", c.connections, counts.open, c.want)
		}
		for i := range conns {
			conns[i].Close()
		}
	}
}
