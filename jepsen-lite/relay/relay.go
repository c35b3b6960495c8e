package relay

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A Net is a set of relays between hosts. Its methods are safe for concurrent use.
type Net struct {
	ctx  context.Context // Close cancels it, and with it all dials
	stop context.CancelFunc
	host net.IP // where the relays listen

	mu     sync.Mutex
	placed map[string][]string // the hosts' own addresses
	links  map[pair]*link
	routes map[pair][]*route // by port
	over   bool

	accepting sync.WaitGroup

	probing sync.Mutex        // held while a probe dials, so that its connection is known before it is served
	probes  map[string]*probe // by the ends of their connections
}

type pair struct{ from, to string }

// ErrClosed is returned after [Net.Close].
var ErrClosed = errors.New("the relays are closed")

// New returns a Net without hosts, whose relays listen on loopback.
func New() *Net { return NewAt(net.IPv4(127, 0, 0, 1)) }

// NewAt is like [New], but the relays listen on another address of this machine, such as
// one that containers can reach.
func NewAt(host net.IP) *Net {
	n := &Net{
		host:   host,
		placed: make(map[string][]string), links: make(map[pair]*link), routes: make(map[pair][]*route), probes: make(map[string]*probe),
	}
	n.ctx, n.stop = context.WithCancel(context.Background())
	return n
}

// Place sets the HOST:PORT of each of a host's ports. Without addresses, the host is
// unreachable until the next call. A host that only dials need not be placed.
func (n *Net) Place(host string, addrs ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.placed[host] = addrs
}

// Address returns the HOST:PORT at which the host from reaches a port of the host to. Ports
// are counted from 0. The first call starts the relay, and later calls return the same
// address. The relay resets new connections while its destination does not listen.
func (n *Net) Address(from, to string, port int) (string, error) {
	r, err := n.route(from, to, port)
	if err != nil {
		return "", err
	}
	return r.addr(), nil
}

// Made returns the number of connections that have reached their destination, without probes.
func (n *Net) Made() int64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	var made int64
	for _, routes := range n.routes {
		for _, r := range routes {
			made += r.made.Load()
		}
	}
	return made
}

// Dialed reports whether a host has opened a connection to another through its relay.
func (n *Net) Dialed(from, to string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.ContainsFunc(n.routes[pair{from, to}], func(r *route) bool { return r.made.Load() > 0 })
}

func (n *Net) route(from, to string, port int) (*route, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.over {
		return nil, ErrClosed
	}
	of := pair{from, to}
	for len(n.routes[of]) <= port {
		r, err := n.listen(from, to, len(n.routes[of]))
		if err != nil {
			return nil, err
		}
		n.routes[of] = append(n.routes[of], r)
		n.accepting.Go(func() { r.accept(n.ctx) })
	}
	return n.routes[of][port], nil
}

func (n *Net) link(from, to string) *link {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.linkLocked(from, to)
}

func (n *Net) linkLocked(from, to string) *link {
	l := n.links[pair{from, to}]
	if l == nil {
		l = newLink()
		n.links[pair{from, to}] = l
	}
	return l
}

// target returns the destination of a connection: its host's address, or the listener of the
// probe that opened it. It returns "" if the host has no such port.
func (n *Net) target(ends, host string, port int) (addr string, p *probe) {
	n.probing.Lock()
	p = n.probes[ends]
	n.probing.Unlock()
	if p != nil {
		return p.listener.Addr().String(), p
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if addrs := n.placed[host]; port < len(addrs) {
		return addrs[port], nil
	}
	return "", nil
}

// between calls f for every open connection between two hosts, in either direction. It skips
// the connections of all probes except own.
func (n *Net) between(a, b string, own *probe, f func(*connection)) {
	n.mu.Lock()
	routes := slices.Concat(n.routes[pair{a, b}], n.routes[pair{b, a}])
	n.mu.Unlock()
	for _, r := range routes {
		r.each(func(c *connection) {
			if c.probe == nil || c.probe == own {
				f(c)
			}
		})
	}
}

// Close resets all connections, and waits until the relays have stopped. It can be called more
// than once.
func (n *Net) Close() error {
	n.stop()
	n.mu.Lock()
	routes := n.routes
	n.routes, n.over = nil, true
	n.mu.Unlock()
	var err error
	for _, list := range routes {
		for _, r := range list {
			err = errors.Join(err, r.close())
		}
	}
	n.accepting.Wait()
	return err
}

// A route is the listener through which one host reaches one port of another, with its
// connections.
type route struct {
	net         *Net
	from, to    string
	port        int
	there, back *link
	listener    *net.TCPListener
	made        atomic.Int64 // connections that reached the host, without probes

	mu    sync.Mutex
	conns map[*connection]struct{}
	over  bool
	open  sync.WaitGroup
}

// listen creates a route. The caller holds n.mu.
func (n *Net) listen(from, to string, port int) (*route, error) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: n.host})
	if err != nil {
		return nil, fmt.Errorf("relay from %s to %s: %w", from, to, err)
	}
	return &route{
		net: n, from: from, to: to, port: port, there: n.linkLocked(from, to), back: n.linkLocked(to, from),
		listener: l, conns: make(map[*connection]struct{}),
	}, nil
}

func (r *route) addr() string { return r.listener.Addr().String() }

// accept serves connections until the listener is closed.
func (r *route) accept(ctx context.Context) {
	for {
		near, err := r.listener.AcceptTCP()
		if err != nil {
			return
		}
		r.start(ctx, near)
	}
}

// start relays an accepted connection in the background.
func (r *route) start(ctx context.Context, near *net.TCPConn) {
	c := &connection{route: r, near: near, done: make(chan struct{})}
	c.target, c.probe = r.net.target(c.name(), r.to, r.port)
	if !r.add(c) {
		c.reset()
		return
	}
	if c.probe == nil {
		r.there.accepted.Add(1)
		r.back.accepted.Add(1)
	}
	go func() {
		defer r.remove(c)
		c.serve(ctx)
	}()
}

func (r *route) add(c *connection) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.over {
		return false
	}
	r.open.Add(1)
	r.conns[c] = struct{}{}
	return true
}

func (r *route) remove(c *connection) {
	r.mu.Lock()
	delete(r.conns, c)
	r.mu.Unlock()
	r.open.Done()
}

// each calls f for every connection that is open now.
func (r *route) each(f func(*connection)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for c := range r.conns {
		f(c)
	}
}

// close stops the listener, resets the connections and waits for them.
func (r *route) close() error {
	r.mu.Lock()
	r.over = true
	r.mu.Unlock()
	err := r.listener.Close()
	r.each((*connection).reset)
	r.open.Wait()
	return err
}

// A probe is both ends of a connection through a relay.
type probe struct {
	listener  *net.TCPListener // replaces the destination
	relayed   chan net.Addr    // receives the local address of the relay's connection to listener
	near, far *net.TCPConn
}

// probe opens a test connection through the relay between two hosts, and calls f with it.
// Faults affect its data, but do not keep it from opening.
func (n *Net) probe(ctx context.Context, from, to string, f func(*probe) error) error {
	r, err := n.route(from, to, 0)
	if err != nil {
		return err
	}
	p := &probe{relayed: make(chan net.Addr, 1)}
	if p.listener, err = net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}); err != nil {
		return fmt.Errorf("probe: %w", err)
	}
	defer p.listener.Close()
	if err := n.dial(ctx, p, r.addr()); err != nil {
		return fmt.Errorf("probe: %w", err)
	}
	defer reset(p.near)
	_ = p.listener.SetDeadline(time.Now().Add(patience))
	p.far, err = p.accept()
	n.forget(p) // before another connection can reuse its address
	if err != nil {
		return fmt.Errorf("probe: %w", err)
	}
	defer reset(p.far)
	return f(p)
}

// accept returns the relay's connection. It resets any others, which come from processes that
// still dial the port's previous user.
func (p *probe) accept() (*net.TCPConn, error) {
	var relayed net.Addr
	for {
		c, err := p.listener.AcceptTCP()
		if err != nil {
			return nil, err
		}
		if relayed == nil {
			select {
			case relayed = <-p.relayed:
			case <-time.After(patience):
				reset(c)
				return nil, errors.New("the relay does not connect")
			}
		}
		if c.RemoteAddr().String() == relayed.String() {
			return c, nil
		}
		reset(c)
	}
}

func (n *Net) dial(ctx context.Context, p *probe, addr string) (err error) {
	n.probing.Lock()
	defer n.probing.Unlock()
	if p.near, err = dial(ctx, addr); err == nil {
		n.probes[ends(p.near.LocalAddr(), p.near.RemoteAddr())] = p
	}
	return err
}

// ends identifies a connection by both of its addresses, because connections to different
// destinations can share a local port.
func ends(opener, listener net.Addr) string { return opener.String() + ">" + listener.String() }

func (n *Net) forget(p *probe) {
	n.probing.Lock()
	defer n.probing.Unlock()
	delete(n.probes, ends(p.near.LocalAddr(), p.near.RemoteAddr()))
}
