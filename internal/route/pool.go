package route

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/wire"
)

// A Pool has the connections to nodes, one to an address, made when they are
// first wanted and again when they broke. It can be used concurrently.
type Pool struct {
	network wire.Network
	// self returns the hello of this end.
	self func() wire.Hello
	// meet says why this end has nothing to do with a node that it reached, or nil.
	meet func(addr string, node wire.Hello) *wire.Refused

	directory   directory // of a client
	copyChanged atomic.Pointer[func()]

	// ctx ends when the pool is closed, and every dial with it.
	ctx context.Context
	end context.CancelFunc

	mu      sync.Mutex
	byAddr  map[string]*peerConn
	dials   map[string]*dial // that callers wait for
	running sync.WaitGroup   // dials, and replaced connections until they are closed
}

// A peerConn is a connection to an address.
type peerConn struct {
	conn *wire.Conn
	peer wire.Hello

	// Under the pool's lock:
	began   time.Time // when it was dialled, or when a dial last failed to replace it
	rotated bool      // a new connection is preferred
}

// works reports whether c, which may be nil, accepts calls.
func (c *peerConn) works() bool { return c != nil && c.conn.Err() == nil && c.conn.Stalled() == nil }

// hangUp closes the connection.
func (c *peerConn) hangUp() { _ = c.conn.Close() }

// A dial is the wait for a new connection, which all callers of an address share.
type dial struct {
	done chan struct{}
	err  error
}

// NewPool returns a pool that dials over a network and says hello as self does. The
// caller must call Close.
func NewPool(network wire.Network, self func() wire.Hello) *Pool {
	p := &Pool{network: network, self: self, meet: func(string, wire.Hello) *wire.Refused { return nil }, byAddr: make(map[string]*peerConn), dials: make(map[string]*dial)}
	p.ctx, p.end = context.WithCancel(context.Background())
	return p
}

// NewClientPool returns a pool for a client, all of whose connections are to the
// nodes of one cluster, which it looks for at the addresses: see [wire.Pin]. The caller
// must call Close.
func NewClientPool(network wire.Network, addrs []string, clock tenure.Clock) *Pool {
	pin := wire.Pin{Addrs: addrs, Clock: clock}
	p := NewPool(network, func() wire.Hello {
		h := pin.Hello()
		h.FormatVersion = uint64(fsm.NewestVersion())
		return h
	})
	p.directory.configured = addrs
	p.directory.pin = &pin
	p.meet = func(addr string, node wire.Hello) *wire.Refused {
		before := pin.Hello().ClusterID
		refused := pin.Meet(addr, node)
		if before != "" && before != pin.Hello().ClusterID {
			p.meetAgain()
		}
		return refused
	}
	return p
}

// meetAgain ends the connections to nodes that this end has nothing to do with any more,
// and the calls on them, which could wait there for long.
func (p *Pool) meetAgain() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for addr := range p.byAddr {
		go func() { _, _, _ = p.Get(p.ctx, addr) }() // it hangs up where the node is refused now
	}
}

// Get returns a working connection to addr, dialling one if necessary. It blocks
// for up to dialTimeout, or until ctx ends. An error is definite: nothing was sent.
func (p *Pool) Get(ctx context.Context, addr string) (*wire.Conn, wire.Hello, error) {
	for {
		c, err := p.await(ctx, addr)
		if err != nil {
			return nil, wire.Hello{}, err
		}
		if p.meet(addr, c.peer) == nil {
			return c.conn, c.peer, nil
		}
		p.leave(c, addr)
		c.hangUp()
	}
}

// Ask asks the node at addr, as [wire.Conn.Ask] does, over a connection that Get returns.
func (p *Pool) Ask(ctx context.Context, addr string, op byte, request, answer any) error {
	conn, _, err := p.Get(ctx, addr)
	if err != nil {
		return err
	}
	return conn.Ask(ctx, op, 0, request, answer)
}

// await returns the address's connection. If that is broken, stalled or rotated, it
// waits for a new one, or for the stalled one to resume.
func (p *Pool) await(ctx context.Context, addr string) (*peerConn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for waited := (*dial)(nil); p.ctx.Err() == nil; {
		var resumed <-chan struct{}
		c := p.byAddr[addr]
		if c != nil {
			resumed = c.conn.Stalled()
		}
		switch {
		case c.works() && (!c.rotated || time.Since(c.began) < rotateAfter):
			return c, nil
		case waited != nil && waited.err != nil:
			return nil, waited.err
		case waited != nil && waited != p.dials[addr] && c != nil:
			return c, nil // it broke immediately, which its first call reports
		case ctx.Err() != nil:
			return nil, ctx.Err()
		}
		waited = p.startDial(addr)
		p.mu.Unlock()
		select {
		case <-waited.done:
		case <-resumed:
		case <-ctx.Done():
		}
		p.mu.Lock()
	}
	return nil, wire.ErrClosed
}

// startDial returns the dial to wait for. The attempt to connect outlives its callers,
// and overlaps with later ones: a busy node may take longer than dialTimeout to send
// its hello. The lock is held.
func (p *Pool) startDial(addr string) *dial {
	if d := p.dials[addr]; d != nil {
		return d
	}
	d, began := &dial{done: make(chan struct{})}, time.Now()
	p.dials[addr] = d
	p.running.Go(func() {
		slow := time.AfterFunc(dialTimeout, func() {
			p.dialFailed(addr, d, fmt.Errorf("no connection to %s within %v: %w", addr, dialTimeout, context.DeadlineExceeded))
		})
		conn, peer, err := p.connectPastSpares(addr)
		slow.Stop()
		if err != nil {
			p.dialFailed(addr, d, err)
		} else if c := (&peerConn{conn: conn, peer: peer, began: began}); !p.adopt(addr, c) {
			c.hangUp()
		}
	})
	return d
}

// dialFailed reports err to the callers that wait for d, if any still do. They fall
// back to a rotated connection.
func (p *Pool) dialFailed(addr string, d *dial, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dials[addr] != d {
		return
	}
	if c := p.byAddr[addr]; c.works() {
		c.began = time.Now()
	} else if c != nil && c.conn.Err() != nil {
		delete(p.byAddr, addr)
	}
	d.err = err
	close(d.done)
	delete(p.dials, addr)
}

// adopt makes c the address's connection, unless the present one is good.
func (p *Pool) adopt(addr string, c *peerConn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if d := p.dials[addr]; d != nil {
		close(d.done)
		delete(p.dials, addr)
	}
	old := p.byAddr[addr]
	if p.ctx.Err() != nil || old.works() && !old.rotated {
		return false
	}
	p.byAddr[addr] = c
	if old != nil {
		p.running.Go(func() { p.drain(old) })
	}
	return true
}

// leave takes one out that is of no use, so that nothing is kept of addresses at
// which nobody answers.
func (p *Pool) leave(c *peerConn, addr string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byAddr[addr] == c {
		delete(p.byAddr, addr)
	}
}

const (
	// dialTimeout is how long callers wait for a connection.
	dialTimeout = 2 * time.Second
	// connectTimeout limits one attempt to connect, with TLS and the hello.
	connectTimeout = 10 * time.Second
)

// connConfig lets a caller notice within about two seconds that the other end
// has vanished.
var connConfig = wire.Config{PingInterval: 500 * time.Millisecond, StallTimeout: 2 * time.Second, PingTimeout: 30 * time.Second}

func (p *Pool) connect(addr string) (*wire.Conn, wire.Hello, error) {
	ctx, cancel := context.WithTimeout(p.ctx, connectTimeout)
	defer cancel()
	nc, err := p.network.Dial(ctx, addr)
	if err != nil {
		return nil, wire.Hello{}, err
	}
	hello := p.self()
	hello.Purpose = wire.PurposeAPI
	peer, err := wire.Greet(ctx, nc, hello)
	var refused *wire.Refused
	switch {
	case err == nil:
		p.refer(peer.Referral)
		if refused = p.meet(addr, peer); refused != nil {
			err = refused
		}
	case errors.As(err, &refused) && refused.Code == wire.CodeOtherCluster:
		_ = p.meet(addr, peer) // the next attempt may find that it belongs there now
	}
	if err != nil {
		_ = nc.Close()
		return nil, wire.Hello{}, err
	}
	p.directory.noteMember(addr, peer)
	return wire.NewConn(nc, connConfig), peer, nil
}

const (
	// rotateAfter is the minimum age of a connection that Rotate replaces. It
	// limits redials while no node can serve.
	rotateAfter = 500 * time.Millisecond
	// drainIdle is how long a replaced connection must be unused to be closed.
	drainIdle = time.Second
)

// Rotate makes later calls to addr use a new connection instead of conn, because
// a DNS name or a load balancer may lead to another node next time. It does nothing
// if addr is the node's own address. Calls and watches on conn continue.
func (p *Pool) Rotate(addr string, conn *wire.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c := p.byAddr[addr]; c != nil && c.conn == conn && c.peer.Addr != addr && time.Since(c.began) >= rotateAfter {
		c.rotated = true
	}
}

// drain closes a connection once it is idle, the client has switched to another
// cluster, or the pool is closed.
func (p *Pool) drain(c *peerConn) {
	defer c.hangUp()
	for p.self().ClusterID == c.peer.ClusterID {
		before, inFlight := c.conn.Activity()
		select {
		case <-time.After(drainIdle):
		case <-p.ctx.Done():
			return
		}
		if after, _ := c.conn.Activity(); inFlight == 0 && after == before {
			return
		}
	}
}

// Drop ends the connection to addr and the calls on it, whose outcome is then
// unknown. The next call dials anew.
func (p *Pool) Drop(addr string) {
	p.mu.Lock()
	c, ok := p.byAddr[addr]
	delete(p.byAddr, addr)
	p.mu.Unlock()
	if ok {
		c.hangUp()
	}
}

// DropBroken frees the broken connections. Otherwise each stays until its address is used again.
func (p *Pool) DropBroken() {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.byAddr, func(_ string, c *peerConn) bool { return c.conn.Err() != nil })
}

// Close ends all connections and the calls on them, and the dials that are under
// way.
func (p *Pool) Close() {
	p.end()
	p.mu.Lock()
	all := p.byAddr
	p.byAddr = nil
	p.mu.Unlock()
	for _, c := range all {
		c.hangUp()
	}
	p.running.Wait()
}
