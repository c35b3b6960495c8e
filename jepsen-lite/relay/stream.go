package relay

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"time"
)

// A connection has two halves: near leads to the host that opened it, and far to its
// destination.
type connection struct {
	route  *route
	target string        // the destination, or "" if there is none
	probe  *probe        // nil unless a probe opened it
	done   chan struct{} // closed when it is over

	mu   sync.Mutex
	near *net.TCPConn
	far  *net.TCPConn // nil until it is connected
	lost bool         // far must be reset as soon as it is connected
	over bool
}

// serve relays until both directions have ended.
func (c *connection) serve(ctx context.Context) {
	defer c.reset()
	if c.probe == nil && !c.route.opens(c.done) {
		return
	}
	far, err := dial(ctx, c.target) // an empty target fails, like a closed port
	if err != nil {
		_ = c.route.back.pass(c.done, c.route.back.due(), 0, false) // faults also delay the refusal
		return
	}
	if !c.reach(far) {
		return
	}
	if c.probe == nil {
		c.route.made.Add(1)
	} else {
		c.probe.relayed <- far.LocalAddr()
	}
	there, back := newStream(c.route.there, c.near, far, c.done), newStream(c.route.back, far, c.near, c.done)
	if c.probe == nil {
		there.conn, back.conn = c.name(), c.name()
	}
	var reading, writing sync.WaitGroup
	for _, s := range []*stream{there, back} {
		reading.Go(s.read)
		writing.Go(func() {
			if s.write() != nil {
				c.reset()
			}
		})
	}
	writing.Wait()
	c.end(func(c *net.TCPConn) { _ = c.Close() }) // both directions have ended normally
	reading.Wait()
}

func dial(ctx context.Context, target string) (*net.TCPConn, error) {
	ctx, cancel := context.WithTimeout(ctx, Vanished)
	defer cancel()
	var d net.Dialer
	c, err := d.DialContext(ctx, "tcp", target)
	if err != nil {
		return nil, err
	}
	return c.(*net.TCPConn), nil
}

// reach stores the far half. It reports false if the connection has already ended.
func (c *connection) reach(far *net.TCPConn) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.over {
		reset(far)
		return false
	}
	c.far = far
	if c.lost {
		reset(far)
	}
	return true
}

// reset breaks both halves.
func (c *connection) reset() { c.end(reset) }

func (c *connection) end(how func(*net.TCPConn)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.over {
		return
	}
	c.over = true
	close(c.done)
	how(c.near)
	if c.far != nil {
		how(c.far)
	}
}

// lose resets the half that leads to a host. The other half sees the reset only when the link
// lets it pass.
func (c *connection) lose(host string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.over:
	case host == c.route.from:
		reset(c.near)
	case c.far == nil:
		c.lost = true
	default:
		reset(c.far)
	}
}

// These limit the data that the relay buffers for one stream. The sender then blocks, as it
// does on a congested link.
const (
	pieceBytes  = 32 << 10
	queuePieces = 16
)

// An end says how a stream ended.
type end int

const (
	goesOn end = iota
	closed     // the sender closed it normally
	broken     // the connection was reset
)

// A piece is some bytes of a stream, or its end.
type piece struct {
	data []byte
	end  end
	due  time.Time
}

// A stream is one direction of a connection.
type stream struct {
	link     *link
	conn     string // the connection's name for interceptors, empty for a probe
	src, dst *net.TCPConn
	queue    chan piece
	done     <-chan struct{} // closed when the connection is over
}

func newStream(l *link, src, dst *net.TCPConn, done <-chan struct{}) *stream {
	return &stream{link: l, src: src, dst: dst, queue: make(chan piece, queuePieces), done: done}
}

// read queues the source's data and its end.
func (s *stream) read() {
	buf := make([]byte, pieceBytes)
	for {
		n, err := s.src.Read(buf)
		if n > 0 && s.conn != "" {
			s.link.intercept(s.conn, buf[:n])
		}
		if n > 0 && !s.put(piece{data: slices.Clone(buf[:n])}) {
			return
		}
		switch {
		case err == nil:
			continue
		case errors.Is(err, io.EOF):
			s.put(piece{end: closed})
		default:
			s.put(piece{end: broken})
		}
		return
	}
}

func (s *stream) put(p piece) bool {
	p.due = s.link.due()
	select {
	case s.queue <- p:
		return true
	case <-s.done:
		return false
	}
}

// write delivers the queued pieces in order, subject to the link's faults, until the stream
// ends. After an error, the caller must reset the connection.
func (s *stream) write() error {
	deaf := false // a write has failed, which the opposite stream reports
	for {
		var p piece
		select {
		case p = <-s.queue:
		case <-s.done:
			return errOver
		}
		if p.end != goesOn {
			return s.finish(p)
		}
		for len(p.data) > 0 {
			n := s.link.slice(len(p.data))
			if err := s.link.pass(s.done, p.due, n, false); err != nil {
				return err
			}
			if !deaf {
				_, err := s.dst.Write(p.data[:n])
				deaf = err != nil
			}
			p.data = p.data[n:]
		}
	}
}

func (s *stream) finish(p piece) error {
	if err := s.link.pass(s.done, p.due, 0, true); err != nil {
		return err
	}
	if p.end == broken {
		reset(s.dst)
		return nil
	}
	_ = s.dst.CloseWrite() // it may already be closed
	return nil
}

// reset closes a socket with a TCP reset.
func reset(c *net.TCPConn) {
	_ = c.SetLinger(0) // it may already be closed
	_ = c.Close()
}
