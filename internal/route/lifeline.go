package route

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/wire"
)

// A Lifeline opens connections that renew leases on the caller's goroutine alone, for a
// holder in a starved process. Such a caller must not wait for the network poller, for a
// name server, or for a lock that a preempted goroutine may hold for long.
type Lifeline struct {
	Pool    *Pool           // supplies the hello, and checks the cluster
	Addrs   func() []string // of the nodes to dial; it must not block
	TLS     *auth.TLS       // nil for plain text
	Stopped <-chan struct{} // closed when the node or client has stopped

	turn    atomic.Uint64
	names   atomic.Pointer[map[string][]netip.Addr]
	secured atomic.Pointer[auth.TLS] // TLS with a copy of the credentials
}

// SupportsLifeline reports whether a lifeline can replace a configured network. It must
// not bypass a custom one.
func SupportsLifeline(network wire.Network) bool {
	return wire.CanPoll && (network == nil || network == wire.TCP())
}

// LifelineOf returns the lifeline of a node or a client, or nil. See [Of].
func LifelineOf(store tenure.Store) *Lifeline {
	router := Of(store)
	if router == nil {
		return nil
	}
	return router.Lifeline
}

// The pause between refreshes starts short, because a new cluster's members and names appear
// one by one.
const (
	firstRefresh    = time.Second
	refreshInterval = 30 * time.Second
)

// Maintain reads credentials and resolves names ahead of need, until ctx is cancelled.
func (l *Lifeline) Maintain(ctx context.Context) {
	for pause := firstRefresh; ctx.Err() == nil; pause = min(2*pause, refreshInterval) {
		l.copyCredentials()
		l.resolve(ctx)
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

// credentials are a copy. Those of [auth.Files] read the disk under a lock at each handshake.
type credentials struct {
	certificate *tls.Certificate
	roots       *x509.CertPool
}

func (c credentials) Certificate() (*tls.Certificate, error) { return c.certificate, nil }

func (c credentials) Roots() (*x509.CertPool, error) { return c.roots, nil }

func (l *Lifeline) copyCredentials() {
	if l.TLS == nil {
		return
	}
	certificate, certificateErr := l.TLS.Credentials.Certificate()
	roots, rootsErr := l.TLS.Credentials.Roots()
	if certificateErr != nil || rootsErr != nil {
		l.secured.Store(nil) // a handshake asks again
		return
	}
	secured := *l.TLS
	secured.Credentials = credentials{certificate, roots}
	l.secured.Store(&secured)
}

// resolve looks up the nodes' names. A name keeps its previous addresses if the lookup fails,
// as it does in a starved process.
func (l *Lifeline) resolve(ctx context.Context) {
	names := make(map[string][]netip.Addr)
	for _, addr := range l.Addrs() {
		host, _, _ := net.SplitHostPort(addr)
		ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		if err != nil {
			ips = l.known(host)
		}
		names[host] = ips
	}
	l.names.Store(&names)
}

// known returns the IP addresses of a host without a lookup.
func (l *Lifeline) known(host string) []netip.Addr {
	if ip, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{ip}
	}
	if names := l.names.Load(); names != nil {
		return (*names)[host]
	}
	return nil
}

// A target is a configured address and one of its IP addresses.
type target struct {
	addr string
	ip   netip.AddrPort
}

func (l *Lifeline) targets() (targets []target) {
	for _, addr := range l.Addrs() {
		host, port, _ := net.SplitHostPort(addr)
		for _, ip := range l.known(host) {
			if to, err := netip.ParseAddrPort(net.JoinHostPort(ip.String(), port)); err == nil {
				targets = append(targets, target{addr, to})
			}
		}
	}
	return targets
}

// A Line renews leases over one connection. It is not safe for concurrent use.
type Line interface {
	// Renew is like [tenure.Store.Renew], but makes one attempt and sends nothing after
	// the deadline. After an error, the line must be closed.
	Renew(deadline time.Time, req tenure.RenewRequest) ([]tenure.Result, error)
	Close()
}

// Dial connects to the next node in turn, which forwards renewals unless it leads. Dial and
// the line call wait whenever the socket is not ready.
func (l *Lifeline) Dial(deadline time.Time, wait func() error) (Line, error) {
	targets := l.targets()
	if len(targets) == 0 {
		return nil, errors.New("no node has a known IP address")
	}
	if l.stopped() {
		return nil, tenure.ErrStopped
	}
	to := targets[l.turn.Add(1)%uint64(len(targets))]
	conn, err := l.connect(to, deadline, wait)
	if err != nil {
		return nil, err
	}
	hello := l.Pool.self()
	hello.Purpose = wire.PurposeAPI
	peer, err := wire.Greet(context.Background(), conn, hello)
	if err != nil {
		_ = conn.Close()
		return nil, err
	}
	return &line{Line: wire.NewLine(conn), of: l, addr: to.addr, peer: peer}, nil
}

func (l *Lifeline) connect(to target, deadline time.Time, wait func() error) (net.Conn, error) {
	dial := func(context.Context) (net.Conn, error) { return wire.DialPolled(to.ip, deadline, wait) }
	secured := l.secured.Load()
	if secured == nil {
		secured = l.TLS
	}
	if secured == nil {
		return dial(context.Background())
	}
	return secured.Dial(context.Background(), dial, to.addr) // a cancellable context would need another goroutine
}

func (l *Lifeline) stopped() bool {
	select {
	case <-l.Stopped:
		return true
	default:
		return false
	}
}

type line struct {
	*wire.Line
	of   *Lifeline
	addr string
	peer wire.Hello
}

// Renew implements [Line].
func (c *line) Renew(deadline time.Time, req tenure.RenewRequest) ([]tenure.Result, error) {
	if c.of.stopped() {
		return nil, tenure.ErrStopped
	}
	if refused := c.of.Pool.meet(c.addr, c.peer); refused != nil {
		return nil, refused
	}
	commands := fsm.Renewals(req)
	request, err := wire.AppendLeaseRequest(nil, commands, nil)
	if err != nil {
		return nil, err
	}
	response, err := c.Call(deadline, wire.OpLease, wire.FlagLifeline, request)
	if err != nil {
		return nil, err
	}
	return wire.DecodeLeaseAnswer(response, commands)
}
