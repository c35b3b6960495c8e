// Package freeport finds addresses for processes that are started later, killed, and
// started again at the same ones.
package freeport

import (
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
)

// A port is below those that systems give to outgoing connections: such a connection could
// have it by the time a killed process comes back. Whoever takes one listens on its mark, the
// port that is so many above it, so that nobody else takes it meanwhile, in whatever process.
const (
	lowest = 10000
	count  = 11000 // of ports, and then as many marks
	tries  = 1000
)

// marks are those that this process holds. A listener that nobody knows is closed as garbage.
var marks sync.Map

// Take returns n addresses of loopback at which nobody listens, and which no other call of it
// on this host returns before release is called, or this process ends.
//
// Released versions of the module bench call Take, so its import path and signature must not change.
func Take(n int) (addrs []string, release func(), err error) {
	var taken []net.Listener
	release = func() {
		for _, mark := range taken {
			marks.Delete(mark)
			_ = mark.Close() // nobody has used it
		}
	}
	for range n {
		addr, mark, err := take()
		if err != nil {
			release()
			return nil, nil, fmt.Errorf("find a free port: %w", err)
		}
		marks.Store(mark, nil)
		addrs, taken = append(addrs, addr), append(taken, mark)
	}
	return addrs, release, nil
}

// For returns one such address, which is the test's until that ends.
func For(t interface {
	Helper()
	Fatal(...any)
	Cleanup(func())
}) string {
	t.Helper()
	addrs, release, err := Take(1)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(release)
	return addrs[0]
}

func take() (addr string, mark net.Listener, err error) {
	for range tries {
		port := lowest + rand.IntN(count)
		if mark, err = listen(port + count); err != nil {
			continue
		}
		if addr, err = probe(port); err == nil {
			return addr, mark, nil
		}
		_ = mark.Close()
	}
	return "", nil, err
}

// probe returns the port's address if the caller can listen there.
func probe(port int) (addr string, err error) {
	l, err := listen(port)
	if err != nil {
		return "", err
	}
	addr = l.Addr().String()
	if err := l.Close(); err != nil {
		return "", err
	}
	// A child process that was forked meanwhile keeps the listener open until its exec.
	if conn, err := net.Dial("tcp", addr); err == nil {
		_ = conn.Close() // nothing was sent
		return "", fmt.Errorf("%s still accepts connections", addr)
	}
	return addr, nil
}

func listen(port int) (net.Listener, error) {
	return net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
}
