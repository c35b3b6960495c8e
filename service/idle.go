package service

import (
	linked "container/list"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/fleet/task"
	"example.com/tenure/internal/memory"
)

const (
	// countEvery is how often a replica with idle connections counts its file descriptors.
	countEvery = time.Second
	// firstRequestWait is how long a new connection does not count as idle.
	firstRequestWait = time.Second
)

// idleConns closes idle connections, the oldest first, while more than three quarters of the
// process's file descriptors are in use. The node, the store and the probes need the rest.
type idleConns struct {
	count   func() (used, limit int) // the limit is 0 if it is unknown
	warn    func(closed, limit int)
	accepts atomic.Int64 // that are left until the next count

	mu       sync.Mutex
	order    linked.List // of idleConn
	elements map[net.Conn]*linked.Element
}

type idleConn struct {
	net.Conn
	spareUntil time.Time
}

// track follows the connections of a server, except those that it must keep.
func (c *idleConns) track(server *http.Server, keep func(local net.Addr) bool) {
	next := server.ConnState
	server.ConnState = func(conn net.Conn, state http.ConnState) {
		if state != http.StateNew && state != http.StateIdle || !keep(conn.LocalAddr()) {
			c.note(conn, state)
		}
		if next != nil {
			next(conn, state)
		}
	}
}

func (c *idleConns) note(conn net.Conn, state http.ConnState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.elements[conn]; e != nil {
		c.order.Remove(e)
		delete(c.elements, conn)
	}
	switch state {
	case http.StateNew:
		c.elements[conn] = c.order.PushBack(idleConn{conn, time.Now().Add(firstRequestWait)})
	case http.StateIdle:
		c.elements[conn] = c.order.PushBack(idleConn{Conn: conn})
	}
}

// takeOldest forgets up to n idle connections, and returns them.
func (c *idleConns) takeOldest(n int) (conns []net.Conn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for e := c.order.Front(); e != nil && len(conns) < n; {
		next := e.Next()
		if idle := e.Value.(idleConn); time.Now().After(idle.spareUntil) {
			conns = append(conns, idle.Conn)
			c.order.Remove(e)
			delete(c.elements, idle.Conn)
		}
		e = next
	}
	return conns
}

// makeRoom closes idle connections if necessary. It reports whether descriptors remain scarce.
func (c *idleConns) makeRoom() (scarce bool) {
	used, limit := c.count()
	if limit == 0 {
		return false
	}
	high := limit / 4 * 3
	if used >= high {
		conns := c.takeOldest(used - high + limit/16)
		for _, conn := range conns {
			if secure, ok := conn.(*tls.Conn); ok {
				conn = secure.NetConn() // the closing alert could block
			}
			_ = conn.Close()
		}
		used -= len(conns)
		if len(conns) > 0 {
			c.warn(len(conns), limit)
		}
	}
	c.accepts.Store(int64(max((high-used)/2, limit/64))) // a request may need another descriptor
	return used > limit/8*7
}

// watch makes room for descriptors other than connections, until ctx is cancelled.
func (c *idleConns) watch(ctx context.Context) {
	for ; ctx.Err() == nil; task.Tick(ctx, countEvery) {
		c.mu.Lock()
		idle := c.order.Len()
		c.mu.Unlock()
		if idle > 0 {
			c.makeRoom()
		}
	}
}

// A roomyListener makes room before it accepts connections. If that fails, it accepts them
// slowly, so that silent ones become idle before they can use up the descriptors.
type roomyListener struct {
	net.Listener
	idle *idleConns
}

func (l roomyListener) Accept() (net.Conn, error) {
	if l.idle.accepts.Add(-1) < 0 && l.idle.makeRoom() {
		time.Sleep(firstRequestWait)
	}
	return l.Listener.Accept()
}

func (r *Replica) newIdleConns() *idleConns {
	var warned atomic.Int64 // Unix time
	warn := func(closed, limit int) {
		if now := time.Now().Unix(); now-warned.Load() >= 60 {
			warned.Store(now)
			r.log.Warn("closing idle connections, because file descriptors are running out; raise 'ulimit -n'", "connections", closed, "limit", limit)
		}
	}
	return &idleConns{count: memory.Descriptors, warn: warn, elements: make(map[net.Conn]*linked.Element)}
}
