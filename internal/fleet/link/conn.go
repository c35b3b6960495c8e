package link

import (
	"cmp"
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"sync/atomic"
	"time"
	"weak"
)

// A Conn is a connection of [Local.Listen]. It can be read ahead, below the server's TLS and all middleware.
type Conn struct {
	net.Conn
	valve *Valve
	in    inbox
	addr  net.Addr                     // addr is a pointer that identifies the connection.
	guard atomic.Pointer[func() error] // see GuardWrites

	writeDeadline time.Time // The inbox's lock guards this field.

	peer   bool // The other end is a member of the fleet.
	secure bool // That member uses mutual TLS.
}

// An opaqueAddr gives an identity to an address of an unknown type.
type opaqueAddr struct{ net.Addr }

// register makes c the connection that [Local.ConnAt] finds for its local address.
func (l *Local) register(c *Conn) *Conn {
	c.valve = NewValve()
	c.in.source = c.Conn
	c.in.changed.L = &c.in.mu
	switch addr := c.Conn.LocalAddr().(type) {
	case nil:
		c.addr = new(net.TCPAddr)
	case *net.TCPAddr:
		c.addr = copyOf(addr)
	case *net.UnixAddr:
		c.addr = copyOf(addr)
	default:
		c.addr = &opaqueAddr{addr}
	}
	// The pointer is weak, so that Go's finalizer still closes a connection that a program hijacks and drops.
	l.accepted.Store(c.addr, weak.Make(c))
	runtime.AddCleanup(c, l.accepted.Delete, any(c.addr))
	return c
}

func copyOf[T any](original *T) *T {
	copied := *original
	return &copied
}

// ConnAt returns the connection whose LocalAddr has returned local, or nil if it is not from [Local.Listen].
func (l *Local) ConnAt(local net.Addr) *Conn {
	switch local.(type) {
	case *net.TCPAddr, *net.UnixAddr, *opaqueAddr: // Another type might not be comparable.
		if c, ok := l.accepted.Load(local); ok {
			return c.(weak.Pointer[Conn]).Value()
		}
	}
	return nil
}

// Accepted reports whether the connection with this local address comes from a
// peer, and whether it uses mutual TLS.
func (l *Local) Accepted(local net.Addr) (peer, secure bool) {
	c := l.ConnAt(local)
	if c == nil {
		return false, false
	}
	return c.peer, c.secure
}

// LocalAddr returns the address by which [Local.ConnAt] finds the connection.
func (c *Conn) LocalAddr() net.Addr { return c.addr }

// Valve returns the valve through which every Read passes.
func (c *Conn) Valve() *Valve { return c.valve }

// Read returns what was read ahead, and then the rest.
func (c *Conn) Read(p []byte) (int, error) { return c.valve.ReadBelow(&c.in, p) }

// IsReading reports whether a Read is waiting for the other end.
func (c *Conn) IsReading() bool { return c.in.readers.Load() > 0 }

// ReadAhead makes one read into piece, and keeps its bytes for Read. It returns how many bytes are kept in
// all. It needs no interruption, because Read gets its bytes immediately, and meets the same error again.
// The read deadline applies only while a Read is waiting, so that a disconnect is noticed after that deadline too.
func (c *Conn) ReadAhead(piece []byte) (kept int, err error) { return c.in.fill(piece) }

// SetDeadline sets both deadlines.
func (c *Conn) SetDeadline(t time.Time) error {
	return cmp.Or(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

// SetReadDeadline remembers the deadline for [Conn.ReadDeadline].
func (c *Conn) SetReadDeadline(t time.Time) error {
	c.in.mu.Lock()
	defer c.in.mu.Unlock()
	c.in.deadline = t
	return c.in.applyDeadline()
}

// SetWriteDeadline remembers the deadline for [Conn.WriteDeadline].
func (c *Conn) SetWriteDeadline(t time.Time) error {
	c.in.mu.Lock()
	defer c.in.mu.Unlock()
	c.writeDeadline = t
	return c.Conn.SetWriteDeadline(t)
}

// ReadDeadline returns the read deadline that was set last.
func (c *Conn) ReadDeadline() time.Time {
	c.in.mu.Lock()
	defer c.in.mu.Unlock()
	return c.in.deadline
}

// WriteDeadline returns the write deadline that was set last.
func (c *Conn) WriteDeadline() time.Time {
	c.in.mu.Lock()
	defer c.in.mu.Unlock()
	return c.writeDeadline
}

// IsDisconnect reports whether an error of [Conn.ReadAhead] means that the other end has gone.
func IsDisconnect(err error) bool { return err != nil && !errors.Is(err, os.ErrDeadlineExceeded) }

// GuardWrites makes a client's connection from [Local.Listen] call check before each write, and close
// after an error. It returns the connection below. Any other connection is returned unchanged.
func GuardWrites(conn net.Conn, check func() error) net.Conn {
	c, ok := conn.(*Conn)
	if !ok || c.peer {
		return conn
	}
	c.guard.Store(&check)
	return c.Conn
}

// Write obeys [GuardWrites].
func (c *Conn) Write(p []byte) (int, error) {
	if check := c.guard.Load(); check != nil {
		if err := (*check)(); err != nil {
			_ = c.Close() // a later write must not continue the stream
			return 0, err
		}
	}
	return c.Conn.Write(p)
}

// ReadFrom keeps sendfile available to net/http.
func (c *Conn) ReadFrom(r io.Reader) (int64, error) { return io.Copy(c.Conn, r) }

// CloseWrite closes the sending half of the connection, if it supports that.
func (c *Conn) CloseWrite() error { return CloseWrite(c.Conn) }
