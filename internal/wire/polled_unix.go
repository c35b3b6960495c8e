//go:build unix

package wire

import (
	"cmp"
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"
)

// CanPoll reports whether [DialPolled] works on this system.
const CanPoll = true

// DialPolled opens a TCP connection that never waits in Go's network poller, which would
// wake the caller at the end of the global run queue. Whenever the socket is not ready, it
// calls wait and tries again. The deadline also applies to reads and writes.
func DialPolled(addr netip.AddrPort, deadline time.Time, wait func() error) (net.Conn, error) {
	// The dialer finds the socket already connected, so it does not wait.
	dialer := net.Dialer{KeepAlive: -1, Control: func(_, _ string, raw syscall.RawConn) error {
		return connectPolled(raw, addr, deadline, wait)
	}}
	conn, err := dialer.Dial("tcp", addr.String())
	if err != nil {
		return nil, err
	}
	raw, err := conn.(syscall.Conn).SyscallConn()
	if err := cmp.Or(err, conn.SetDeadline(deadline)); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return &polled{Conn: conn, raw: raw, wait: wait}, nil
}

func connectPolled(raw syscall.RawConn, addr netip.AddrPort, deadline time.Time, wait func() error) error {
	var to syscall.Sockaddr = &syscall.SockaddrInet6{Addr: addr.Addr().As16(), Port: int(addr.Port())}
	if ip := addr.Addr().Unmap(); ip.Is4() {
		to = &syscall.SockaddrInet4{Addr: ip.As4(), Port: int(addr.Port())}
	}
	for time.Now().Before(deadline) {
		var state error
		if err := raw.Control(func(fd uintptr) { state = syscall.Connect(int(fd), to) }); err != nil {
			return err
		}
		switch state {
		case nil, syscall.EISCONN:
			return nil
		case syscall.EINPROGRESS, syscall.EINTR: // a local connection is complete already
		case syscall.EALREADY:
			if err := wait(); err != nil {
				return err
			}
		default:
			return os.NewSyscallError("connect", state)
		}
	}
	return os.ErrDeadlineExceeded
}

type polled struct {
	net.Conn
	raw  syscall.RawConn
	wait func() error
}

// Read implements [net.Conn].
func (c *polled) Read(p []byte) (int, error) {
	n, err := c.retry(c.raw.Read, syscall.Read, p)
	if err == nil && n == 0 && len(p) > 0 {
		return 0, io.EOF
	}
	return n, err
}

// Write implements [net.Conn].
func (c *polled) Write(p []byte) (written int, err error) {
	for written < len(p) && err == nil {
		var n int
		n, err = c.retry(c.raw.Write, syscall.Write, p[written:])
		written += n
	}
	return written, err
}

// retry repeats a system call until the socket is ready for it. use checks the deadline.
func (c *polled) retry(use func(func(fd uintptr) bool) error, call func(fd int, p []byte) (int, error), p []byte) (int, error) {
	for {
		var n int
		var state error
		err := use(func(fd uintptr) bool {
			n, state = call(int(fd), p)
			return true
		})
		if state != syscall.EAGAIN && state != syscall.EINTR {
			return max(n, 0), cmp.Or(err, state)
		}
		if err := c.wait(); err != nil {
			return 0, err
		}
	}
}
