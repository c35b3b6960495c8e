package link

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// Listen returns a listener that completes the handshake with peers and passes
// every other connection through unchanged.
func (l *Local) Listen(inner net.Listener) net.Listener {
	l.stopped.Store(false)
	open, cancel := context.WithCancel(context.Background())
	return &listener{Listener: inner, local: l, open: open, cancel: cancel, conns: make(chan net.Conn), errs: make(chan error)}
}

// StoppedListening reports whether a listener was closed after the latest call of Listen.
func (l *Local) StoppedListening() bool { return l.stopped.Load() }

type listener struct {
	net.Listener
	local  *Local
	open   context.Context
	cancel context.CancelFunc
	start  sync.Once
	conns  chan net.Conn
	errs   chan error
}

func (l *listener) Accept() (net.Conn, error) {
	// Starting here keeps a listener without a server from passing as reachable.
	l.start.Do(func() { go l.run() })
	select {
	case conn := <-l.conns:
		return conn, nil
	case err := <-l.errs:
		return nil, err
	case <-l.open.Done():
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	l.local.stopped.Store(true)
	l.cancel()
	return l.Listener.Close()
}

func (l *listener) run() {
	for {
		conn, err := l.Listener.Accept()
		if err == nil {
			go l.deliver(conn)
			continue
		}
		select {
		case l.errs <- err: // the server decides whether to retry, and when
		case <-l.open.Done():
			return
		}
	}
}

func (l *listener) deliver(raw net.Conn) {
	stop := context.AfterFunc(l.open, func() { _ = raw.Close() })
	conn, err := l.classify(raw)
	stop()
	if errors.Is(err, errRelayed) {
		return
	}
	if err != nil {
		_ = raw.Close() // the dialer reports a failed handshake
		return
	}
	select {
	case l.conns <- conn:
	case <-l.open.Done():
		_ = conn.Close()
	}
}

// classify tells peers from clients by their first bytes. A silent connection is
// a client's, and the server's own timeouts apply to it.
func (l *listener) classify(conn net.Conn) (net.Conn, error) {
	if err := conn.SetReadDeadline(time.Now().Add(HandshakeTimeout)); err != nil {
		return nil, err
	}
	first, err := readWhileMatching(conn, hello)
	if first == hello {
		return l.local.admit(conn)
	}
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, err
	}
	client := &Conn{Conn: conn}
	client.in.unread = []byte(first)
	return l.local.register(client), conn.SetReadDeadline(time.Time{})
}

// CloseWrite closes the sending half of a connection that supports it.
func CloseWrite(conn io.Writer) error {
	if half, ok := conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}
