package link

import (
	"context"
	"net"
	"sync/atomic"
)

// A routedConn is a connection of a path, from the start of its dial.
type routedConn struct {
	net.Conn
	path   *path
	via    Member
	usable context.Context
	abort  context.CancelFunc
	// waited is 0 unless the connection has received nothing since a write. It is then 1
	// plus the number of reviews since that write.
	waited   atomic.Int64
	received atomic.Bool // since the latest review began
}

// countWait counts one review, and reports whether the connection is suspect. That is so at
// the second review without a response, and then once in suspectAgain reviews.
func (c *routedConn) countWait() bool {
	reviews := c.waited.Load()
	if reviews == 0 {
		return false
	}
	c.waited.CompareAndSwap(reviews, reviews+1)
	return reviews%suspectAgain == 2
}

func (c *routedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.waited.Store(0)
		c.received.Store(true)
	}
	return n, err
}

func (c *routedConn) Write(p []byte) (int, error) {
	c.waited.CompareAndSwap(0, 1)
	return c.Conn.Write(p)
}

func (c *routedConn) CloseWrite() error { return CloseWrite(c.Conn) }

func (c *routedConn) Close() error {
	c.unregister()
	return c.Conn.Close()
}

func (c *routedConn) unregister() {
	c.path.mu.Lock()
	defer c.path.mu.Unlock()
	delete(c.path.conns, c)
	if c.waited.Load() > 0 {
		c.path.failed.Store(true)
	}
}
