package virtual

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// window is how much one direction of a connection holds before a write
// blocks.
const window = 256 << 10

// A conn is one end of a connection.
type conn struct {
	host    *Host
	in, out *flow
	peer    *conn
	waits   bool    // to be accepted
	alone   *orphan // nil while there is another end
	dropped error   // why this end has failed; the other end may still be open
}

// A flow is one direction of a connection. The network's lock guards it.
type flow struct {
	net      *Net
	from, to string
	opened   *link // from the host that opened the connection
	changed  *sync.Cond
	packets  []packet
	size     int
	last     time.Time // when the last packet arrives
	drained  time.Time // when the link has transmitted it, not counting the delay
	waking   time.Time // when the reader will be woken
	broken   error     // at both ends, at once
	closed   bool      // by its reader
	shut     bool      // by its writer
	read     deadline
	write    deadline
}

// A packet is data in transit. A close is also a packet, so that it arrives after earlier
// writes.
type packet struct {
	data  []byte
	at    time.Time
	close error // io.EOF, or the error of a reset
}

func (n *Net) pipe(a, b *Host) (near, far *conn) {
	there, back := n.flow(a.name, b.name), n.flow(b.name, a.name)
	there.opened = n.link(a.name, b.name)
	back.opened = there.opened
	near, far = &conn{host: a, in: back, out: there}, &conn{host: b, in: there, out: back}
	near.peer, far.peer = far, near
	n.conns[near], n.conns[far] = struct{}{}, struct{}{}
	return near, far
}

func (n *Net) flow(from, to string) *flow {
	return &flow{net: n, from: from, to: to, changed: sync.NewCond(&n.mu)}
}

func (c *conn) between(from, to string) bool {
	return c.in.from == from && c.in.to == to || c.out.from == from && c.out.to == to
}

// breakOff ends both directions at both ends.
func (c *conn) breakOff(err error) {
	for _, f := range []*flow{c.in, c.out} {
		f.broken = err
		f.changed.Broadcast()
	}
	delete(c.host.net.conns, c)
	delete(c.host.net.conns, c.peer)
}

// abort ends the connection as a dying process does: a reset is sent.
func (c *conn) abort() { c.end(syscall.ECONNRESET) }

func (c *conn) end(how error) {
	if !c.out.shut {
		c.out.shut = true
		c.send(packet{close: how})
	}
	c.in.closed = true
	c.in.changed.Broadcast()
	c.out.changed.Broadcast()
	delete(c.host.net.conns, c)
}

// send sends a packet, or queues it while the process is frozen.
func (c *conn) send(p packet) {
	c.out.size += len(p.data)
	if h := c.host; h.frozen > 0 {
		h.held = append(h.held, parcel{c.out, p})
		return
	}
	c.out.send(p)
}

// send puts a packet on its way, behind those before it.
func (f *flow) send(p packet) {
	now := time.Now()
	if f.drained.Before(now) {
		f.drained = now
	}
	f.drained = f.drained.Add(f.net.link(f.from, f.to).drains(len(p.data)))
	p.at = f.drained.Add(f.net.takes(f.from, f.to))
	if p.at.Before(f.last) {
		p.at = f.last
	}
	f.last = p.at
	f.packets = append(f.packets, p)
	f.changed.Broadcast()
}

// Read implements net.Conn.
func (c *conn) Read(p []byte) (int, error) {
	f := c.in
	f.net.mu.Lock()
	defer f.net.mu.Unlock()
	for {
		c.host.stand()
		switch {
		case f.closed || c.host.gone:
			return 0, net.ErrClosed
		case c.dropped != nil:
			return 0, c.dropped
		case f.broken != nil:
			return 0, f.broken
		case f.read.passed():
			return 0, os.ErrDeadlineExceeded
		case len(p) == 0:
			return 0, nil
		}
		if c.alone == nil && f.arrived() {
			return f.take(p)
		}
		f.changed.Wait()
	}
}

// arrived reports whether the first packet has arrived. If not, it schedules the reader's
// wakeup.
func (f *flow) arrived() bool {
	if len(f.packets) == 0 || !f.net.link(f.from, f.to).passes() || f.opened.blocks > 0 {
		return false
	}
	wait := time.Until(f.packets[0].at)
	if wait > 0 && !f.waking.Equal(f.packets[0].at) {
		f.waking = f.packets[0].at
		time.AfterFunc(wait, f.wake)
	}
	return wait <= 0
}

func (f *flow) wake() {
	f.net.mu.Lock()
	defer f.net.mu.Unlock()
	f.changed.Broadcast()
}

func (f *flow) take(p []byte) (int, error) {
	first := &f.packets[0]
	if first.close != nil {
		return 0, first.close
	}
	n := copy(p, first.data)
	first.data = first.data[n:]
	f.size -= n
	if len(first.data) == 0 {
		f.packets = f.packets[1:]
	}
	f.changed.Broadcast()
	return n, nil
}

// Write implements net.Conn.
func (c *conn) Write(p []byte) (int, error) {
	f := c.out
	f.net.mu.Lock()
	defer f.net.mu.Unlock()
	for {
		switch {
		case f.shut || c.host.gone:
			return 0, net.ErrClosed
		case c.dropped != nil:
			return 0, c.dropped
		case f.broken != nil:
			return 0, f.broken
		case c.alone == nil && f.closed && f.net.link(f.to, f.from).passes():
			return 0, syscall.EPIPE
		case f.write.passed():
			return 0, os.ErrDeadlineExceeded
		}
		if c.alone != nil {
			if c.sendAway(len(p)) {
				return len(p), nil
			}
		} else if f.size < window {
			if len(p) > 0 {
				c.send(packet{data: append([]byte(nil), p...)})
			}
			return len(p), nil
		}
		f.changed.Wait()
	}
}

// Close implements net.Conn.
func (c *conn) Close() error {
	c.in.net.mu.Lock()
	defer c.in.net.mu.Unlock()
	c.end(io.EOF)
	c.in.limit(&c.in.read, time.Time{})
	c.out.limit(&c.out.write, time.Time{})
	return nil
}

// LocalAddr implements net.Conn.
func (c *conn) LocalAddr() net.Addr { return address(c.out.from) }

// RemoteAddr implements net.Conn.
func (c *conn) RemoteAddr() net.Addr { return address(c.out.to) }

// SetDeadline implements net.Conn.
func (c *conn) SetDeadline(t time.Time) error {
	_ = c.SetReadDeadline(t)
	return c.SetWriteDeadline(t)
}

// SetReadDeadline implements net.Conn.
func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.net.mu.Lock()
	defer c.in.net.mu.Unlock()
	c.in.limit(&c.in.read, t)
	return nil
}

// SetWriteDeadline implements net.Conn.
func (c *conn) SetWriteDeadline(t time.Time) error {
	c.in.net.mu.Lock()
	defer c.in.net.mu.Unlock()
	c.out.limit(&c.out.write, t)
	return nil
}

// A deadline ends the waits of one side of a flow.
type deadline struct {
	at    time.Time
	timer *time.Timer
}

func (d *deadline) passed() bool { return !d.at.IsZero() && !time.Now().Before(d.at) }

func (f *flow) limit(d *deadline, t time.Time) {
	if d.timer != nil {
		d.timer.Stop()
		d.timer = nil
	}
	d.at = t
	if wait := time.Until(t); !t.IsZero() && wait > 0 {
		d.timer = time.AfterFunc(wait, f.wake)
	}
	f.changed.Broadcast()
}

// An orphan is a half-open connection: its other end has vanished without a notification.
type orphan struct {
	sent     int  // bytes that nobody acknowledged
	disowned bool // the other host is there again, and answers with a reset
}

// disown makes the other host respond to past and future data with a reset.
func (c *conn) disown() {
	c.alone.disowned = true
	if c.alone.sent > 0 {
		c.drop(syscall.ECONNRESET)
	}
}

// drop ends this end of the connection, and only this one.
func (c *conn) drop(err error) {
	if c.dropped == nil {
		c.dropped = err
	}
	c.in.changed.Broadcast()
	c.out.changed.Broadcast()
	delete(c.host.net.conns, c)
}

// sendAway discards an orphan's data, and reports whether it fit into the window. The
// connection breaks when the acknowledgement is overdue.
func (c *conn) sendAway(bytes int) bool {
	if c.alone.sent >= window {
		return false
	}
	if c.alone.sent == 0 && bytes > 0 {
		time.AfterFunc(brokenAfter, func() {
			c.host.net.mu.Lock()
			defer c.host.net.mu.Unlock()
			c.drop(syscall.ETIMEDOUT)
		})
	}
	c.alone.sent += bytes
	if c.alone.disowned && bytes > 0 {
		c.drop(syscall.ECONNRESET)
	}
	return true
}
