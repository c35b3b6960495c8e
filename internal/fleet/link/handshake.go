package link

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/wire"
)

const (
	hello     = "OPTIONS * HTTP/1.1\r\nHost: tenure-fleet.invalid\r\nConnection: Upgrade\r\nUpgrade: tenure-fleet-1/"
	modePlain = "tcp\r\n\r\n"
	modeTLS   = "tls\r\n\r\n"
	welcome   = "HTTP/1.1 101 Switching Protocols\r\n\r\n"

	// HandshakeTimeout limits the exchange that verifies a new connection.
	HandshakeTimeout = 3 * time.Second

	// admitTimeout is the accepting side's limit. The dialer must give up first: it sends a request
	// right after the last message, and cannot know whether that ran if the connection then closes.
	admitTimeout = 3 * HandshakeTimeout
)

// Local is this process's end of its connections to other replicas.
type Local struct {
	Identity   Identity
	TLS        *tls.Config // nil without credentials
	RequireTLS bool        // refuse plain text in both directions
	Dial       func(ctx context.Context, network, addr string) (net.Conn, error)
	Routes     *Routes // if it is nil, all connections are direct

	// Dialer, if not nil, replaces Dial where a handshake follows. Those connections verify the
	// replica, so they can use its last known address while DNS fails.
	Dialer *net.Dialer

	// accepted maps the local address of each connection of Listen, by pointer,
	// to a weak pointer to that Conn. HTTP and gRPC servers both pass that value
	// to handlers, and neither passes the connection.
	accepted sync.Map
	stopped  atomic.Bool // see StoppedListening
}

// Connect returns a connection on which the replica has proved its identity. The
// error matches [ErrUnreachable] or [ErrIdentity].
func (l *Local) Connect(ctx context.Context, addr string, to Advert) (net.Conn, error) {
	if l.Routes == nil {
		return l.connect(ctx, direct, addr, to, to.Identity().Token)
	}
	return l.Routes.connect(ctx, l, endpoint{addr, to})
}

func (l *Local) dialVerified(ctx context.Context, addr string) (net.Conn, error) {
	if l.Dialer != nil {
		return wire.DialPeer(ctx, l.Dialer, addr)
	}
	return l.Dial(ctx, "tcp", addr)
}

// Try checks that the replica completes a handshake over a route.
func (l *Local) Try(ctx context.Context, via Member, addr string, to Advert) error {
	conn, err := l.connect(ctx, via, addr, to, to.Identity().Token)
	if err == nil {
		_ = conn.Close()
	}
	return err
}

// connect ends the handshake with request, which is the replica's token or a relay request.
func (l *Local) connect(ctx context.Context, via Member, addr string, to Advert, request string) (net.Conn, error) {
	if l.RequireTLS && !to.Has(TLS) {
		return nil, fmt.Errorf("%w: it does not use TLS; set TLS.Migrate until every replica does", ErrUnreachable)
	}
	if to == "" {
		return nil, fmt.Errorf("%w: it runs an older release", ErrIdentity)
	}
	raw, err := l.dialThrough(ctx, via, addr, to)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnreachable, err)
	}
	ctx, cancel := context.WithTimeout(ctx, HandshakeTimeout)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { _ = raw.Close() })
	conn, err := l.greet(raw, to, request)
	if !stop() {
		err = ctx.Err()
	}
	if err == nil {
		return conn, nil
	}
	_ = raw.Close()
	if errors.Is(err, ErrIdentity) {
		return nil, err
	}
	return nil, fmt.Errorf("%w: handshake: %w", ErrUnreachable, err)
}

func (l *Local) greet(conn net.Conn, to Advert, request string) (net.Conn, error) {
	mode := modePlain
	if l.TLS != nil && to.Has(TLS) {
		mode = modeTLS
	}
	if _, err := io.WriteString(conn, hello+mode); err != nil {
		return nil, err
	}
	if got, err := readWhileMatching(conn, welcome); err != nil {
		if mode == modePlain && to.Has(TLS) {
			err = fmt.Errorf("%w; the replica uses TLS, so set Config.TLS here too", err)
		}
		return nil, err
	} else if got != welcome {
		return nil, fmt.Errorf("%w: it is another server, or does not use Fleet.Listener", ErrIdentity)
	}
	if mode == modeTLS {
		conn = tls.Client(conn, l.TLS)
	}
	id := to.Identity()
	if got, err := readWhileMatching(conn, id.Proof); err != nil {
		return nil, err
	} else if got != id.Proof {
		return nil, fmt.Errorf("%w: it is another replica", ErrIdentity)
	}
	_, err := io.WriteString(conn, request)
	return conn, err
}

// admit completes the handshake on a connection that has sent hello.
func (l *Local) admit(conn net.Conn) (net.Conn, error) {
	if err := conn.SetDeadline(time.Now().Add(admitTimeout)); err != nil {
		return nil, err
	}
	mode := make([]byte, len(modeTLS))
	if _, err := io.ReadFull(conn, mode); err != nil {
		return nil, err
	}
	secure := string(mode) == modeTLS && l.TLS != nil
	if !secure && (string(mode) != modePlain || l.RequireTLS) {
		return nil, fmt.Errorf("mode %q is not allowed", mode)
	}
	if _, err := io.WriteString(conn, welcome); err != nil {
		return nil, err
	}
	if secure {
		conn = tls.Server(conn, l.TLS)
	}
	if _, err := io.WriteString(conn, l.Identity.Proof); err != nil {
		return nil, err
	}
	token := make([]byte, digestLength)
	if _, err := io.ReadFull(conn, token); err != nil {
		return nil, err
	}
	if string(token) == relayRequest {
		return nil, l.relay(conn)
	}
	if !l.Identity.Accepts(string(token)) {
		return nil, errors.New("wrong token")
	}
	if err := conn.SetDeadline(time.Time{}); err != nil {
		return nil, err
	}
	return l.register(&Conn{Conn: conn, peer: true, secure: secure}), nil
}

// readWhileMatching reads until it has want, or bytes that differ from want.
func readWhileMatching(r io.Reader, want string) (string, error) {
	buf := make([]byte, len(want))
	for n := 0; ; {
		more, err := r.Read(buf[n:])
		n += more
		got := string(buf[:n])
		if got == want || !strings.HasPrefix(want, got) {
			return got, nil
		}
		if err != nil {
			return got, err
		}
	}
}
