package httpproxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/fleet/link"
)

// A peer holds the connections to one process.
type peer struct {
	proxy     *Proxy
	advert    link.Advert
	id        link.Identity
	base      *url.URL
	transport http.RoundTripper
	unlimited *http.Transport // Probes use this copy if transport limits its connections.
	managed   bool            // transport is this peer's own, and connects through dial
	screens   bool            // new connections speak plain HTTP/1, so screen can use them
	used      time.Time       // guarded by proxy.mu

	unanswered atomic.Bool // no response has arrived since the last request was sent
	// unidentified is when the identity check last failed. A response that passes resets it to nil.
	unidentified atomic.Pointer[time.Time]
	// suspected is when the server first routed a check differently from this replica's own server.
	suspected atomic.Pointer[time.Time]
	verdict   atomic.Pointer[error] // the result of the last check that got a response

	dropsContinue atomic.Bool // status 100 arrives only if the request has Expect

	doubts   atomic.Uint64 // counts the events after which another server may have the address
	cleared  atomic.Uint64 // the value of doubts before the last check that passed
	checking chan struct{} // checking holds a token while clearDoubts runs a check.
}

// ParseAddr parses a replica's address: HOST:PORT or a URL.
func ParseAddr(addr string) *url.URL {
	if strings.Contains(addr, "://") {
		if u, err := url.Parse(addr); err == nil {
			return u
		}
	}
	return &url.URL{Scheme: "http", Host: addr}
}

// HostPort returns the TCP address of a replica's address.
func HostPort(addr string) string {
	u := ParseAddr(addr)
	if u.Scheme == "https" {
		return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "443"))
	}
	return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "80"))
}

// Manageable returns rt if all of its connections come from DialContext, else nil.
func Manageable(rt http.RoundTripper) *http.Transport {
	t, ok := rt.(*http.Transport)
	//lint:ignore SA1019 a transport that sets the deprecated dialers must keep using them
	if !ok || t.DialTLSContext != nil || t.DialTLS != nil || t.Dial != nil {
		return nil
	}
	return t
}

func newPeer(proxy *Proxy, to Target) *peer {
	p := &peer{proxy: proxy, advert: to.Advert, id: to.Advert.Identity(), base: ParseAddr(to.Addr), transport: proxy.Transport}
	p.checking = make(chan struct{}, 1)
	t := Manageable(proxy.Transport)
	if t == nil {
		return p
	}
	if proxy.Local.TLS == nil && !Direct(t, to.Addr) {
		return p
	}
	t = t.Clone()
	t.Proxy, t.DialContext = nil, p.dial
	t.DisableCompression = true
	t.ExpectContinueTimeout = 0 // heldBody waits instead
	if t.TLSClientConfig != nil && slices.Contains(t.TLSClientConfig.NextProtos, "h2") {
		t.ForceAttemptHTTP2 = true // Setting DialContext would otherwise disable HTTP/2.
	}
	p.transport, p.managed = t, true
	if t.MaxConnsPerHost > 0 { // slow requests could occupy all connections
		p.unlimited = t.Clone()
		p.unlimited.MaxConnsPerHost, p.unlimited.DisableKeepAlives = 0, true
	}
	p.screens = to.Advert != "" && p.base.Scheme == "http" && (t.Protocols == nil || t.Protocols.HTTP1())
	return p
}

// Direct reports whether rt reaches addr through its DialContext, with no proxy and no
// registered protocol. Without mutual TLS, only such a transport uses the handshake.
func Direct(rt http.RoundTripper, addr string) bool {
	t, base := Manageable(rt), ParseAddr(addr)
	if t == nil || base.Scheme != "http" && base.Scheme != "https" {
		return false
	}
	if t.Proxy == nil {
		return true
	}
	via, err := t.Proxy(&http.Request{URL: base, Header: http.Header{}})
	return via == nil && err == nil
}

func (p *peer) closeIdle() {
	if p.managed {
		p.transport.(*http.Transport).CloseIdleConnections()
	}
}

// handshakes reports whether every connection starts with link's handshake.
func (p *peer) handshakes() bool {
	return p.managed && (p.advert.Has(link.Handshake) || p.proxy.Local.RequireTLS)
}

// dial connects to the peer, and verifies its identity as far as the peer allows.
func (p *peer) dial(ctx context.Context, _, addr string) (net.Conn, error) {
	if p.handshakes() {
		if a, ok := ctx.Value(attemptKey{}).(*attempt); ok {
			ctx = link.ForRequest(ctx, a.ctx)
		}
		verified, err := p.proxy.Local.Connect(ctx, addr, p.advert)
		if err != nil {
			return nil, err
		}
		return newConn(link.CloseIfSpare(verified)), nil
	}
	if a, ok := ctx.Value(attemptKey{}).(*attempt); ok && p.screens {
		if c, err := p.screen(ctx, addr, a); err != nil {
			return nil, err
		} else if c != nil {
			return c, nil
		}
	}
	raw, err := p.proxy.Local.Dial(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", link.ErrUnreachable, err)
	}
	return newConn(link.CloseIfSpare(raw)), nil
}

// A conn is a connection to a peer.
type conn struct {
	net.Conn
	identified atomic.Bool // The peer has proved its identity on this connection.
	closing    sync.Once
	closed     chan struct{}
}

func newConn(c net.Conn) *conn { return &conn{Conn: c, closed: make(chan struct{})} }

// asConn returns the conn under a transport's connection, or nil.
func asConn(c net.Conn) *conn {
	if secured, ok := c.(*tls.Conn); ok {
		c = secured.NetConn()
	}
	own, _ := c.(*conn)
	return own
}

// Write delays an error until the reading side has finished. A server that rejects
// an upload responds and then closes, and http.Transport would report the failed
// write instead of that response.
func (c *conn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if err != nil {
		select {
		case <-c.closed:
		case <-time.After(time.Second):
		}
	}
	return n, err
}

// ReadFrom sends a large upload with half as many system calls as [io.Copy] needs.
func (c *conn) ReadFrom(body io.Reader) (int64, error) {
	var piece []byte
	if limited, ok := body.(*io.LimitedReader); ok && limited.N > largeBody {
		piece = make([]byte, 64<<10)
	}
	return io.CopyBuffer(struct{ io.Writer }{c}, body, piece)
}

func (c *conn) CloseWrite() error { return link.CloseWrite(c.Conn) }

func (c *conn) Close() error {
	c.closing.Do(func() { close(c.closed) })
	return c.Conn.Close()
}
