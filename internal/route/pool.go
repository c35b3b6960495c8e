package route

import (
	"context"
	"errors"
	"sync"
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

	// ctx ends when the pool is closed, and every dial with it.
	ctx context.Context
	end context.CancelFunc

	mu       sync.Mutex
	byAddr   map[string]*peerConn
	draining sync.WaitGroup // connections that Rotate replaced
}

// A peerConn is one attempt to connect to an address, and the connection that came of it.
type peerConn struct {
	dialled chan struct{} // closed when the others are set
	conn    *wire.Conn    // nil if there is an error
	peer    wire.Hello
	began   time.Time
	err     error
}

// NewPool returns a pool that dials over a network and says hello as self does. The
// caller must call Close.
func NewPool(network wire.Network, self func() wire.Hello) *Pool {
	p := &Pool{network: network, self: self, meet: func(string, wire.Hello) *wire.Refused { return nil }, byAddr: make(map[string]*peerConn)}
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

// Get returns a connection to addr that stands, dialling one if need be. It
// blocks until then or until ctx ends. An error is definite: nothing was sent.
func (p *Pool) Get(ctx context.Context, addr string) (*wire.Conn, wire.Hello, error) {
	for {
		c, err := p.at(addr)
		if err != nil {
			return nil, wire.Hello{}, err
		}
		select {
		case <-c.dialled:
		case <-ctx.Done():
			return nil, wire.Hello{}, ctx.Err()
		}
		if c.err != nil || p.meet(addr, c.peer) == nil {
			return c.conn, c.peer, c.err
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

// at returns the connection to an address, which may still be dialled. All who want it
// meanwhile wait for the same dial and share its failure. It goes on without them: else
// callers in a hurry would never get a connection to a node that is far away.
func (p *Pool) at(addr string) (*peerConn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ctx.Err() != nil {
		return nil, wire.ErrClosed
	}
	before := p.byAddr[addr]
	if before != nil && before.stands() {
		return before, nil
	}
	c := &peerConn{dialled: make(chan struct{}), began: time.Now()}
	p.byAddr[addr] = c
	go func() {
		defer close(c.dialled)
		if before != nil {
			before.hangUp()
		}
		if c.conn, c.peer, c.err = p.dial(addr); c.err != nil {
			p.leave(c, addr)
		}
	}()
	return c, nil
}

// stands reports whether the connection is still dialled, or has not ended.
func (c *peerConn) stands() bool {
	select {
	case <-c.dialled:
		return c.conn != nil && c.conn.Err() == nil
	default:
		return true
	}
}

// hangUp closes the connection, if one was made.
func (c *peerConn) hangUp() {
	if <-c.dialled; c.conn != nil {
		_ = c.conn.Close() // it is broken, or not wanted any more
	}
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

// dialTimeout bounds one attempt to connect.
const dialTimeout = 2 * time.Second

// connConfig lets a caller notice within about two seconds that the other end
// has vanished.
var connConfig = wire.Config{PingInterval: 500 * time.Millisecond, PingTimeout: 2 * time.Second}

func (p *Pool) dial(addr string) (*wire.Conn, wire.Hello, error) {
	ctx, cancel := context.WithTimeout(p.ctx, dialTimeout)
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
	c := p.byAddr[addr]
	if c == nil || time.Since(c.began) < rotateAfter {
		return
	}
	select {
	case <-c.dialled:
		if conn != nil && c.conn == conn && c.peer.Addr != addr {
			delete(p.byAddr, addr)
			p.draining.Go(func() { p.drain(c) })
		}
	default:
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
	p.draining.Wait()
}
