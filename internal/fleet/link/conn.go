package link

import (
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"weak"
)

// A Conn is a connection of [Local.Listen]. It can be read ahead, below the server's TLS and all middleware.
type Conn struct {
	net.Conn
	valve *Valve
	in    inbox
	addr  net.Addr                     // addr is a pointer that identifies the connection.
	guard atomic.Pointer[func() error] // see GuardWrites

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
// all. It needs no interruption, because it obeys the deadlines of Read, which gets its bytes immediately.
// Read also meets the same error again.
func (c *Conn) ReadAhead(piece []byte) (kept int, err error) { return c.in.fill(piece) }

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

// An inbox lets two goroutines take turns at one source: one reads ahead, and the other consumes.
type inbox struct {
	source  io.Reader
	readers atomic.Int32 // This many calls of Read are running.

	mu      sync.Mutex
	changed sync.Cond
	busy    bool // A read of source is running.
	unread  []byte
}

func (in *inbox) Read(p []byte) (int, error) {
	in.readers.Add(1)
	defer in.readers.Add(-1)
	in.mu.Lock()
	defer in.mu.Unlock()
	for in.busy && len(in.unread) == 0 {
		in.changed.Wait()
	}
	if len(in.unread) == 0 {
		return in.readSource(p)
	}
	n := copy(p, in.unread)
	in.unread = in.unread[n:]
	if len(in.unread) == 0 {
		in.unread = nil
	}
	return n, nil
}

func (in *inbox) fill(piece []byte) (kept int, err error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for in.busy {
		in.changed.Wait()
	}
	n, err := in.readSource(piece)
	in.unread = append(in.unread, piece[:n]...)
	return len(in.unread), err
}

// readSource releases the lock during the read. The caller must hold it.
func (in *inbox) readSource(p []byte) (int, error) {
	in.busy = true
	in.mu.Unlock()
	defer func() {
		in.mu.Lock()
		in.busy = false
		in.changed.Broadcast()
	}()
	return in.source.Read(p)
}
