package port

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/internal/wire"
)

// A Config describes a port. Network, Listen, Self and Serve are required.
type Config struct {
	Network wire.Network
	Listen  string // address to listen on
	// Advertise is the address at which others reach the port; "" is the one
	// that it listens on.
	Advertise string

	// Self says who this node is now. The port fills in Addr and Purpose. It
	// is called for each connection, from many goroutines, and must not block.
	Self func() wire.Hello
	// Greeted is told, unless it is nil, who says hello and belongs here. It is
	// called from many goroutines and must not block.
	Greeted func(peer wire.Hello)
	// Ready, unless it is nil, reports whether the node takes part in its cluster. Until
	// then clients are refused: they would keep to a cluster that may never run. It must
	// not block.
	Ready func() bool
	// Serve serves an API connection whose hellos have been exchanged, and
	// returns when that has ended. The port closes the connection then, or
	// earlier to make Serve return. For a client it calls [Port.Use].
	Serve func(conn net.Conn, peer wire.Hello)
	// Refused is called for each connection that was refused. It must not block.
	Refused func(*wire.Refused)
	// HTTPRefusal returns the JSON body for an HTTP client that gets no connection
	// slot. The default is the error's text.
	HTTPRefusal func(err error) ([]byte, error)
	// Logger is told of refused peers; nil is nowhere.
	Logger hclog.Logger

	// GreetingTime is how long a connection may take to say what it is for;
	// 0 is five seconds.
	GreetingTime time.Duration
	// MaxGreetings is how many may be doing so at a time, before the oldest
	// has to make room; 0 is 256.
	MaxGreetings int
	// MaxHTTP, MaxClients and MaxNodes are how many connections there may be at
	// a time that speak HTTP, and that clients and other nodes opened for the
	// framed protocol. Each kind has places of its own, so that none keeps the
	// others out, and newcomers have a quarter as many as clients besides. 0 is a part of the files that the process may have open: half
	// of them are left for the disk, for Raft and for whoever embeds the node.
	MaxHTTP    int
	MaxClients int
	MaxNodes   int
}

func (c Config) withDefaults() Config {
	if c.Refused == nil {
		c.Refused = func(*wire.Refused) {}
	}
	if c.HTTPRefusal == nil {
		c.HTTPRefusal = func(err error) ([]byte, error) { return json.Marshal(err.Error()) }
	}
	if c.Ready == nil {
		c.Ready = func() bool { return true }
	}
	if c.Greeted == nil {
		c.Greeted = func(wire.Hello) {}
	}
	c.Logger = cmp.Or(c.Logger, hclog.NewNullLogger())
	c.GreetingTime = cmp.Or(c.GreetingTime, 5*time.Second)
	files := max(openFiles(), 16)
	c.MaxGreetings = cmp.Or(c.MaxGreetings, min(files/16, 256))
	c.MaxHTTP = cmp.Or(c.MaxHTTP, min(files/8, mostPlaces))
	c.MaxClients = cmp.Or(c.MaxClients, min(files/4, mostPlaces))
	c.MaxNodes = cmp.Or(c.MaxNodes, min(files/16, mostPlaces))
	return c
}

// mostPlaces bounds the connections of one kind where the system would allow
// more: each takes some tens of kilobytes.
const mostPlaces = 4096

// A Port is a node's one listening port. It can be used concurrently.
type Port struct {
	config    Config
	listener  net.Listener
	advertise address
	web       *handover
	streams   atomic.Pointer[streams] // of the present Transport, or nil

	conns     conns
	greetings greetings
	once      sync.Once
	closed    chan struct{}
	running   sync.WaitGroup
}

// An address is a net.Addr that is just its text.
type address string

func (address) Network() string { return "tenure" }

func (a address) String() string { return string(a) }

// Open listens and starts to accept connections. The caller must call Close.
func Open(config Config) (*Port, error) {
	config = config.withDefaults()
	listener, err := config.Network.Listen(config.Listen)
	if err != nil {
		return nil, err
	}
	p := &Port{
		config:    config,
		listener:  listener,
		advertise: address(config.Advertise),
		closed:    make(chan struct{}),
		greetings: greetings{most: config.MaxGreetings, unsorted: make(chan struct{}, config.MaxGreetings/4+1)},
		conns:     conns{full: fmt.Sprintf("all %d client connections of this node are busy: try another node, or later", config.MaxClients)},
	}
	if p.advertise == "" {
		p.advertise = address(listener.Addr().String())
	}
	p.web = newHandover(p.advertise)
	p.running.Go(p.accept)
	return p, nil
}

// Advertised returns the address at which others reach the port.
func (p *Port) Advertised() string { return string(p.advertise) }

// MaxHTTP returns how many HTTP connections there may be at a time.
func (p *Port) MaxHTTP() int { return p.config.MaxHTTP }

// HTTP returns a listener that yields the connections which speak HTTP. Closing
// it refuses later ones and closes none; an http.Server closes its own.
func (p *Port) HTTP() net.Listener { return p.web }

// Close stops listening, closes all connections of the port, those of its
// Transport too, and waits until nothing runs on them any more. It is safe to
// call again. The error is that of closing the listener.
func (p *Port) Close() error {
	var err error
	p.once.Do(func() {
		close(p.closed)
		err = p.listener.Close()
		_ = p.web.Close()
		if s := p.streams.Load(); s != nil {
			_ = s.Close()
		}
		p.conns.closeAll()
	})
	p.running.Wait()
	return err
}

// self returns this node's hello for a purpose.
func (p *Port) self(purpose wire.Purpose) wire.Hello {
	h := p.config.Self()
	h.Purpose, h.Addr = purpose, p.Advertised()
	return h
}

// accept takes connections until the port is closed. When the listener fails,
// most likely because the process has too many files open, it tries again.
func (p *Port) accept() {
	const shortest, longest = 5 * time.Millisecond, time.Second
	pause := shortest
	for {
		nc, err := p.listener.Accept()
		if err == nil {
			pause = shortest
			if c := p.conns.add(nc); c != nil {
				p.greetings.unsorted <- struct{}{}
				p.running.Go(func() { p.sort(c) })
			}
			continue
		}
		select {
		case <-p.closed:
			return
		case <-time.After(pause):
		}
		p.config.Logger.Error("accepting a connection", "error", err)
		pause = min(2*pause, longest)
	}
}

// sort finds out what a connection is for, and hands it on. What is read here has
// left TLS already, if the node's network speaks it; where it doesn't, TLS is closed
// like everything else that is unknown.
func (p *Port) sort(c *conn) {
	p.greetings.enter(c)
	<-p.greetings.unsorted
	defer p.greetings.leave(c)
	if err := c.SetDeadline(time.Now().Add(p.config.GreetingTime)); err != nil {
		_ = c.Close()
		return
	}
	first := make([]byte, 1)
	if _, err := io.ReadFull(c, first); err != nil {
		_ = c.Close()
		return
	}
	c.first = first
	switch {
	case first[0] == wire.Magic[0]:
		p.greet(c)
	case first[0] >= 'A' && first[0] <= 'Z':
		p.giveHTTP(c)
	default:
		_ = c.Close()
	}
}

// giveHTTP hands a connection to the HTTP server. If all places are taken, the
// connection on which no request is under way for the longest time makes room.
func (p *Port) giveHTTP(c *conn) {
	if !p.conns.enter(c, ofHTTP, p.config.MaxHTTP) {
		p.turnAway(c)
		return
	}
	if err := c.SetDeadline(time.Time{}); err != nil {
		_ = c.Close()
		return
	}
	c.http = true
	p.web.give(c, p.config.GreetingTime)
}

// turnAway tells an HTTP client that there is no place for it.
func (p *Port) turnAway(c *conn) {
	defer c.Close()
	p.greetings.yield(c)
	body, err := p.config.HTTPRefusal(&tenure.UnavailableError{Reason: fmt.Sprintf("all %d HTTP connections of this node are busy: try another node, or later", p.config.MaxHTTP)})
	if err != nil {
		return
	}
	_, _ = fmt.Fprintf(c, "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
	if c.CloseWrite() == nil {
		_, _ = io.CopyN(io.Discard, c, 64<<10) // or what it still sends would have the answer thrown away
	}
}

// ConnState is for the http.Server that serves the connections of [Port.HTTP]:
// the port learns from it which of them are in use.
func (p *Port) ConnState(c net.Conn, state http.ConnState) {
	p.Use(c, state == http.StateActive)
}

// Use is told by who serves a connection whether a request is under way on it.
// One that is idle may have to make room for another.
func (p *Port) Use(c net.Conn, busy bool) {
	if c, ok := c.(*conn); ok {
		p.conns.use(c, busy)
	}
}

// Keep reports that the connection's client holds a lease for the given time. Until
// then, only another holder can take its connection slot.
func (p *Port) Keep(c net.Conn, ttl time.Duration) {
	if c, ok := c.(*conn); ok {
		p.conns.keep(c, ttl)
	}
}

// greet answers a hello and hands the connection on.
func (p *Port) greet(c *conn) {
	peer, err := wire.ReadHello(c)
	if errors.Is(err, wire.ErrLegacyHello) {
		p.config.Logger.Warn("refused a connection", "from", c.RemoteAddr(), "error", err)
		_ = wire.RefuseLegacy(c, err, p.self(wire.PurposeAPI).NodeID)
	}
	if err != nil {
		p.config.Logger.Debug("no hello", "from", c.RemoteAddr(), "error", err)
		_ = c.Close()
		return
	}
	self := p.self(peer.Purpose)
	streams := p.streams.Load()
	refused := p.judge(self, peer, streams, c)
	if refused != nil {
		self.Referral = nil // the peer may have no right to read
		p.config.Refused(refused)
		p.config.Logger.Warn("refused a connection", "from", c.RemoteAddr(), "for", peer.Purpose, "error", refused)
	}
	err = wire.Answer(c, self, refused)
	if err == nil {
		err = c.SetDeadline(time.Time{})
	}
	if err != nil || refused != nil {
		_ = c.Close()
		return
	}
	p.greetings.leave(c)
	if peer.Purpose == wire.PurposeRaft {
		streams.give(c, peer)
		return
	}
	defer c.Close()
	p.config.Serve(c, peer)
}

// judge returns why the connection is refused, or nil.
func (p *Port) judge(self, peer wire.Hello, streams *streams, c *conn) *wire.Refused {
	need := auth.Read
	if peer.Purpose == wire.PurposeRaft || peer.NodeID != "" {
		need = auth.Node
	}
	if caller := c.Caller(); caller.Highest() < need {
		return &wire.Refused{Code: wire.CodeForbidden, Peer: peer, Message: fmt.Sprintf("permission denied: %.200s has the role %v, and this connection requires %v",
			cmp.Or(caller.Name, "a client without a certificate"), caller.Highest(), need)}
	}
	if refused := wire.Check(self, peer); refused != nil {
		return refused
	}
	p.config.Greeted(peer)
	switch {
	case peer.Purpose == wire.PurposeRaft && streams == nil:
		return &wire.Refused{Code: wire.CodeNotMember, Peer: peer, Message: "this node does not take part in Raft yet"}
	case peer.Purpose == wire.PurposeRaft:
		if err := streams.admit(c, peer); err != nil {
			return &wire.Refused{Code: wire.CodeOtherNode, Peer: peer, Message: err.Error()}
		}
		return nil
	case peer.NodeID == "" && self.ClusterID != "" && !p.config.Ready():
		return &wire.Refused{Code: wire.CodeNotMember, Peer: peer, Message: "this node has not joined its cluster yet"}
	case peer.NodeID == "" && !p.conns.enter(c, ofClient, p.config.MaxClients) && !p.conns.enter(c, ofNewcomer, max(p.config.MaxClients/4, 1)):
		return &wire.Refused{Code: wire.CodeBusy, Peer: peer, Message: p.conns.full}
	case peer.NodeID != "" && !p.conns.enter(c, ofNode, p.config.MaxNodes):
		return &wire.Refused{Code: wire.CodeBusy, Peer: peer, Message: fmt.Sprintf("the limit of %d connections from other nodes is reached", p.config.MaxNodes)}
	}
	return nil
}

// greetings are the accepted connections that have not yet said what they are
// for. There is room for so many; one more makes the oldest leave, so that
// those who say nothing can't keep out those who do.
type greetings struct {
	most int
	// unsorted has a token for each accepted connection whose goroutine has not entered
	// it yet. Without this limit, a node that is short of CPU runs out of files.
	unsorted chan struct{}

	mu    sync.Mutex
	order []*conn
}

// enter takes c in.
func (g *greetings) enter(c *conn) {
	g.mu.Lock()
	var oldest *conn
	if len(g.order) >= g.most {
		oldest = g.order[0]
		g.order = slices.Delete(g.order, 0, 1)
	}
	g.order = append(g.order, c)
	g.mu.Unlock()
	if oldest != nil {
		_ = oldest.Close()
	}
}

// yield makes c the next that has to make room: it has said what it is for.
func (g *greetings) yield(c *conn) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if i := slices.Index(g.order, c); i >= 0 {
		g.order = slices.Insert(slices.Delete(g.order, i, i+1), 0, c)
	}
}

// leave takes c out, if it is still in.
func (g *greetings) leave(c *conn) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if i := slices.Index(g.order, c); i >= 0 {
		g.order = slices.Delete(g.order, i, i+1)
	}
}

// A handover is a net.Listener whose connections come from the port.
type handover struct {
	addr   net.Addr
	conns  chan net.Conn
	once   sync.Once
	closed chan struct{}
}

func newHandover(addr net.Addr) *handover {
	return &handover{addr: addr, conns: make(chan net.Conn), closed: make(chan struct{})}
}

// give blocks until the connection is accepted. It closes it if that doesn't
// happen in time, or will not.
func (h *handover) give(c net.Conn, patience time.Duration) {
	select {
	case h.conns <- c:
		return
	case <-h.closed:
	case <-time.After(patience):
	}
	_ = c.Close()
}

func (h *handover) Accept() (net.Conn, error) {
	select {
	case <-h.closed:
		return nil, net.ErrClosed
	default:
	}
	select {
	case c := <-h.conns:
		return c, nil
	case <-h.closed:
		return nil, net.ErrClosed
	}
}

// Close is net.Listener's. It closes no connection.
func (h *handover) Close() error {
	h.once.Do(func() { close(h.closed) })
	return nil
}

func (h *handover) Addr() net.Addr { return h.addr }
