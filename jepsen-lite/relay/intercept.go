package relay

import "slices"

// An interceptor is the function that [Net.Intercept] has registered.
type interceptor struct {
	see func(conn string, data []byte)
}

// Intercept calls see with each piece of data that one host sends to another, until stop is
// called. The data and the rest of its connection wait for as long as see blocks, also beyond
// [Vanished]. conn identifies the connection. see is called concurrently for different
// connections, and must neither change nor keep the data. [Net.Close] waits for it.
func (n *Net) Intercept(from, to string, see func(conn string, data []byte)) (stop func()) {
	l, added := n.link(from, to), &interceptor{see}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.interceptors = append(slices.Clip(l.interceptors), added)
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.interceptors = slices.DeleteFunc(slices.Clone(l.interceptors), func(i *interceptor) bool { return i == added })
	}
}

func (l *link) intercept(conn string, data []byte) {
	l.mu.Lock()
	interceptors := l.interceptors
	l.mu.Unlock()
	for _, i := range interceptors {
		i.see(conn, data)
	}
}

// Disconnect resets the connections between two hosts, except those in spare, which are
// identified as in [Net.Intercept].
func (n *Net) Disconnect(a, b string, spare []string) {
	n.between(a, b, nil, func(c *connection) {
		if !slices.Contains(spare, c.name()) {
			c.reset()
		}
	})
}

// DisconnectOnly is like [Net.Disconnect], but resets only the listed connections.
func (n *Net) DisconnectOnly(a, b string, conns []string) {
	n.between(a, b, nil, func(c *connection) {
		if slices.Contains(conns, c.name()) {
			c.reset()
		}
	})
}

func (c *connection) name() string { return ends(c.near.RemoteAddr(), c.near.LocalAddr()) }
