package relay

import (
	"context"
	"fmt"
	"net"
	"net/netip"
)

// Front returns one HOST:PORT at which all hosts reach a port of the host to. For each
// connection, identify returns the host that has opened it, whose link then carries it. If
// identify returns "", no fault affects the connection. identify is called concurrently.
func (n *Net) Front(to string, port int, identify func(caller, front netip.AddrPort) string) (string, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.over {
		return "", ErrClosed
	}
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: n.host})
	if err != nil {
		return "", fmt.Errorf("relay in front of %s: %w", to, err)
	}
	context.AfterFunc(n.ctx, func() { _ = l.Close() })
	serve := func(near *net.TCPConn) {
		from := identify(near.RemoteAddr().(*net.TCPAddr).AddrPort(), l.Addr().(*net.TCPAddr).AddrPort())
		r, err := n.route(from, to, port)
		if err != nil {
			reset(near)
			return
		}
		r.start(n.ctx, near)
	}
	n.accepting.Go(func() {
		for {
			near, err := l.AcceptTCP()
			if err != nil {
				return
			}
			n.accepting.Go(func() { serve(near) })
		}
	})
	return l.Addr().String(), nil
}

// Watch returns a function that reports whether two hosts have had a connection at any time since
// the call of Watch. A connection that a fault keeps from opening counts, and a probe does not.
func (n *Net) Watch(a, b string) (connected func() bool) {
	accepted := &n.link(a, b).accepted
	before, open := accepted.Load(), false
	n.between(a, b, nil, func(*connection) { open = true })
	return func() bool { return open || accepted.Load() > before }
}
