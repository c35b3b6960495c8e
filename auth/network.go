package auth

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"
)

// A Network listens and dials.
type Network interface {
	Listen(addr string) (net.Listener, error)
	Dial(ctx context.Context, addr string) (net.Conn, error)
}

// Secure returns a network that adds TLS to another one. No data passes before the
// handshake completes, and dialing fails unless the server is a node. Accepted
// connections implement [Peer].
func (t *TLS) Secure(network Network) Network { return &secure{tls: t, network: network} }

// A Peer is the other end of a connection. Its role is known after the first read.
type Peer interface {
	// Role returns the role of the peer's certificate or token, or [None].
	Role() Role
}

type secure struct {
	tls     *TLS
	network Network

	mu   sync.Mutex
	open map[*conn]struct{} // accepted, after their handshake
}

// recheckInterval is how often open connections are held against the roots in
// force.
const recheckInterval = 2 * time.Second

// Listen implements [Network].
func (s *secure) Listen(addr string) (net.Listener, error) {
	if _, err := s.tls.Credentials.Certificate(); err != nil {
		return nil, fmt.Errorf("listening with TLS: %w", err)
	}
	inner, err := s.network.Listen(addr)
	if err != nil {
		return nil, err
	}
	l := &listener{Listener: inner, secure: s, closed: make(chan struct{})}
	go l.recheck()
	return l, nil
}

type listener struct {
	net.Listener
	secure *secure
	once   sync.Once
	closed chan struct{}
}

// Accept implements [net.Listener]. The handshake is made by the first who reads
// or writes, within his deadlines.
func (l *listener) Accept() (net.Conn, error) {
	raw, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &conn{Conn: raw, secure: l.secure}, nil
}

// Close implements [net.Listener].
func (l *listener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return l.Listener.Close()
}

func (l *listener) recheck() {
	tick := time.NewTicker(recheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-l.closed:
			return
		case <-tick.C:
			l.secure.recheck(time.Now())
			l.secure.recheckTokens()
		}
	}
}

// recheck cuts the connections whose certificate the roots in force don't vouch
// for any more. That it has expired meanwhile cuts none between nodes: their
// certificates are often made on one day, and would end on one.
func (s *secure) recheck(now time.Time) {
	roots, err := s.tls.Credentials.Roots()
	if err != nil {
		return // the next handshakes will say so
	}
	s.mu.Lock()
	var cut []*conn
	for c := range s.open {
		at := now
		if c.caller.Role == Node {
			at = c.since
		}
		if c.chain == nil || roots == c.roots && at.Before(c.chain[0].NotAfter) {
			continue
		}
		if verify(c.chain, roots, at, x509.ExtKeyUsageClientAuth) != nil {
			cut = append(cut, c)
		}
		c.roots = roots
	}
	s.mu.Unlock()
	for _, c := range cut {
		_ = c.Close()
	}
}

// A conn is an accepted connection.
type conn struct {
	net.Conn // what the system gave
	secure   *secure

	greet  sync.Mutex
	done   bool
	failed error
	talk   net.Conn // what is read and written, once it is known
	caller Caller
	chain  []*x509.Certificate // of the peer, nil without a certificate
	token  string              // of a peer without a certificate
	since  time.Time

	// Under the lock of secure, once the handshake is over. Roots are those by which
	// this connection was judged last: they may have been exchanged while a slow peer
	// was still in its handshake.
	roots  *x509.CertPool
	closed bool
}

const typeHandshake = 0x16 // the first byte of TLS

// ready makes the handshake, once.
func (c *conn) ready() (net.Conn, error) {
	c.greet.Lock()
	defer c.greet.Unlock()
	if !c.done {
		c.talk, c.failed = c.handshake()
		c.done = true
	}
	return c.talk, c.failed
}

func (c *conn) handshake() (net.Conn, error) {
	first := make([]byte, 1)
	if _, err := c.Conn.Read(first); err != nil {
		return nil, err
	}
	t, raw := c.secure.tls, &replayed{Conn: c.Conn, first: first}
	if first[0] != typeHandshake {
		if t.Migrate {
			c.caller.Role = Node
			return raw, nil
		}
		if first[0] >= 'A' && first[0] <= 'Z' { // a request of HTTP: say why, as far as it can be heard
			_, _ = c.Conn.Write([]byte("HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\nthis port takes TLS only\n"))
		}
		return nil, errors.New("received plain text on a TLS port")
	}
	config := &tls.Config{
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true,                  // a resumed session would not be looked at again
		ClientAuth:             tls.RequestClientCert, // an HTTP request may have a token instead
		GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return t.Credentials.Certificate() },
		VerifyConnection:       c.verify,
		NextProtos:             []string{protocol, "http/1.1"},
	}
	if t.Tokens != nil {
		config.NextProtos = slices.Insert(config.NextProtos, 0, tokenProtocol)
	}
	secured := tls.Server(raw, config)
	if err := secured.Handshake(); err != nil {
		return nil, fmt.Errorf("TLS: %w", err)
	}
	if err := c.receiveToken(secured); err != nil {
		return nil, fmt.Errorf("reading the token: %w", err)
	}
	if c.chain != nil || c.token != "" {
		c.secure.mu.Lock()
		if c.secure.open == nil {
			c.secure.open = make(map[*conn]struct{})
		}
		if !c.closed {
			c.secure.open[c] = struct{}{}
		}
		c.secure.mu.Unlock()
	}
	return secured, nil
}

// protocol is what nodes and clients call their own protocol in the handshake.
const protocol = "tenure"

// verify judges who dialled.
func (c *conn) verify(state tls.ConnectionState) error {
	if len(state.PeerCertificates) == 0 {
		return nil // and no role
	}
	roots, err := c.secure.tls.Credentials.Roots()
	if err != nil {
		return err
	}
	c.since = time.Now()
	if err := verify(state.PeerCertificates, roots, c.since, x509.ExtKeyUsageClientAuth); err != nil {
		return err
	}
	c.chain, c.roots, c.caller = state.PeerCertificates, roots, c.secure.tls.caller(state.PeerCertificates[0])
	return nil
}

// Role implements [Peer].
func (c *conn) Role() Role { return c.caller.Role }

// Caller serves [CallerOf].
func (c *conn) Caller() Caller { return c.caller }

func (c *conn) Read(p []byte) (int, error) {
	talk, err := c.ready()
	if err != nil {
		return 0, err
	}
	return talk.Read(p)
}

func (c *conn) Write(p []byte) (int, error) {
	talk, err := c.ready()
	if err != nil {
		return 0, err
	}
	return talk.Write(p)
}

// CloseWrite ends what this end sends.
func (c *conn) CloseWrite() error {
	talk, err := c.ready()
	if half, ok := talk.(interface{ CloseWrite() error }); err == nil && ok {
		return half.CloseWrite()
	}
	return err
}

// Close closes the connection, whoever is in the midst of a handshake on it.
func (c *conn) Close() error {
	c.secure.mu.Lock()
	c.closed = true
	delete(c.secure.open, c)
	c.secure.mu.Unlock()
	if c.greet.TryLock() {
		talk := c.talk
		c.greet.Unlock()
		sayGoodbye(talk, c.Conn)
	}
	return c.Conn.Close()
}

// goodbye is how long the end of a connection may take to be sent.
const goodbye = 100 * time.Millisecond

// sayGoodbye ends a session of TLS in order, but not at any price: its own Close
// waits for five seconds where the other end reads nothing.
func sayGoodbye(talk, raw net.Conn) {
	secured, ok := talk.(*tls.Conn)
	if !ok {
		return
	}
	late := time.AfterFunc(goodbye, func() { _ = raw.Close() })
	defer late.Stop()
	_ = secured.Close()
}

// replayed is a connection of which the first byte was read already.
type replayed struct {
	net.Conn
	first []byte
}

func (r *replayed) Read(p []byte) (int, error) {
	if len(r.first) > 0 {
		n := copy(p, r.first)
		r.first = r.first[n:]
		return n, nil
	}
	return r.Conn.Read(p)
}

// Dial implements [Network].
func (s *secure) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return s.tls.Dial(ctx, func(ctx context.Context) (net.Conn, error) { return s.network.Dial(ctx, addr) }, addr)
}

// Dial opens a connection with dial and secures it. The server at addr must be a node.
func (t *TLS) Dial(ctx context.Context, dial func(context.Context) (net.Conn, error), addr string) (net.Conn, error) {
	raw, err := dial(ctx)
	if err != nil {
		return nil, err
	}
	secured := tls.Client(raw, t.dialling())
	err = secured.HandshakeContext(ctx)
	if err == nil {
		if err := sendToken(ctx, secured, t.Token); err != nil {
			_ = raw.Close()
			return nil, fmt.Errorf("sending the token to %s: %w", addr, err)
		}
		return &dialled{Conn: secured, raw: raw}, nil
	}
	_ = raw.Close()
	if t.Migrate && ctx.Err() == nil && !refused(err) {
		return dial(ctx)
	}
	return nil, fmt.Errorf("TLS with %s: %w", addr, err)
}

// dialling returns what this end asks of a node that it dials.
func (t *TLS) dialling() *tls.Config {
	protocols := []string{protocol}
	if t.Token != "" {
		protocols = []string{tokenProtocol, protocol}
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return t.Credentials.Certificate()
		},
		// The name that counts is not the one that was dialled, so VerifyConnection
		// does all that is skipped here.
		InsecureSkipVerify: true,
		VerifyConnection:   t.verifyNode,
		NextProtos:         protocols,
	}
}

// A notNodeError says that somebody else answered.
type notNodeError struct{ err error }

func (e *notNodeError) Error() string { return e.err.Error() }
func (e *notNodeError) Unwrap() error { return e.err }

// verifyNode checks that a node answers.
func (t *TLS) verifyNode(state tls.ConnectionState) error {
	roots, err := t.Credentials.Roots()
	if err != nil {
		return err
	}
	if err := verify(state.PeerCertificates, roots, time.Now(), x509.ExtKeyUsageServerAuth); err != nil {
		return &notNodeError{err}
	}
	if names := namesOf(state.PeerCertificates[0]); !slices.Contains(names, t.nodeName()) {
		return &notNodeError{fmt.Errorf("the server certificate is for %.200q and lacks the node name %s", strings.Join(names, ", "), t.nodeName())}
	}
	return nil
}

// refused reports whether the other end speaks TLS, and either end said no.
func refused(err error) bool {
	var no *notNodeError
	var alert *net.OpError
	return errors.As(err, &no) || errors.As(err, &alert) && alert.Op == "remote error"
}

// dialled is a connection to a node.
type dialled struct {
	net.Conn
	raw net.Conn
}

// Close closes the connection.
func (d *dialled) Close() error {
	sayGoodbye(d.Conn, d.raw)
	return d.raw.Close()
}

// CloseWrite ends what this end sends.
func (d *dialled) CloseWrite() error { return d.Conn.(*tls.Conn).CloseWrite() }
