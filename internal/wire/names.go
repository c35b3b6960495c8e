package wire

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"
)

const (
	// lookupPatience is how long a lookup may delay a caller if the name has known addresses.
	lookupPatience = 50 * time.Millisecond
	// lookupTimeout leaves the resolver time to pass over name servers that do not respond.
	lookupTimeout = time.Minute
	// maxNames limits the number of names that a process remembers.
	maxNames = 4096
	// dialStagger is how long a dial runs before the name's next address is dialed too.
	dialStagger = 250 * time.Millisecond
)

var systemNames = newNames(func(ctx context.Context, host string) ([]string, error) {
	return net.DefaultResolver.LookupHost(ctx, host)
})

// LookupPeer returns the IP addresses of a host, which the caller must not modify. If the lookup
// fails or is slow, it returns those of the last successful one. A lookup continues after its
// callers have left, so a later call gets its result.
//
// The caller must verify the identity of the peer that it reaches. Never use this for a data
// store: after a failover, the former primary would pass that check.
func LookupPeer(ctx context.Context, host string) ([]string, error) {
	return systemNames.lookup(ctx, host)
}

// names remembers the results of lookups. It is safe for concurrent use.
type names struct {
	resolve func(ctx context.Context, host string) ([]string, error)

	mu      sync.Mutex
	known   map[string]*lookup // the last successful lookup of each name
	running map[string]*lookup
}

type lookup struct {
	began time.Time
	done  chan struct{} // closed when ips and err are set
	ips   []string
	err   error
}

func newNames(resolve func(context.Context, string) ([]string, error)) *names {
	return &names{resolve: resolve, known: make(map[string]*lookup), running: make(map[string]*lookup)}
}

func (n *names) lookup(ctx context.Context, host string) ([]string, error) {
	if _, err := netip.ParseAddr(host); err == nil || host == "" {
		return []string{host}, nil
	}
	current, last := n.start(host)
	var overdue <-chan time.Time
	if last != nil {
		overdue = time.After(lookupPatience - time.Since(current.began))
	}
	select {
	case <-current.done:
		if current.err == nil || last == nil {
			return current.ips, current.err
		}
	case <-overdue:
	case <-ctx.Done():
		return nil, fmt.Errorf("lookup %s: %w", host, ctx.Err())
	}
	return last.ips, nil
}

// start returns the running lookup of a name, and the last successful one or nil.
func (n *names) start(host string) (current, last *lookup) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.running[host] == nil {
		n.running[host] = &lookup{began: time.Now(), done: make(chan struct{})}
		go n.run(host, n.running[host])
	}
	return n.running[host], n.known[host]
}

func (n *names) run(host string, l *lookup) {
	defer close(l.done)
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	l.ips, l.err = n.resolve(ctx, host)

	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.running, host)
	if l.err != nil {
		return
	}
	n.known[host] = l
	if len(n.known) > maxNames {
		oldest := host
		for name, other := range n.known {
			if other.began.Before(n.known[oldest].began) {
				oldest = name
			}
		}
		delete(n.known, oldest)
	}
}

// forget makes the next dial of HOST:PORT depend on a successful lookup.
func (n *names) forget(addr string) {
	host, _, _ := net.SplitHostPort(addr)
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.known, host)
}

// DialPeer connects to HOST:PORT at the addresses that [LookupPeer] returns, whose rules apply.
// The dialer's timeout does not include the lookup.
func DialPeer(ctx context.Context, dialer *net.Dialer, addr string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(addr)
	var ips []string
	if err == nil {
		ips, err = LookupPeer(ctx, host)
	}
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	return dialAny(ctx, ips, func(ctx context.Context, ip string) (net.Conn, error) {
		return dialer.DialContext(ctx, "tcp", net.JoinHostPort(ip, port))
	})
}

// dialAny dials the addresses in order, overlapping slow attempts. It returns the first
// connection, or else the error of the first address.
func dialAny(ctx context.Context, ips []string, dial func(context.Context, string) (net.Conn, error)) (net.Conn, error) {
	if len(ips) == 1 {
		return dial(ctx, ips[0])
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	won := make(chan net.Conn, 1)
	errs := make([]error, len(ips))
	var attempts sync.WaitGroup
	for i := 0; i < len(ips) && len(won) == 0; i++ {
		failed := make(chan struct{})
		attempts.Go(func() {
			conn, err := dial(ctx, ips[i])
			if err != nil {
				errs[i] = err
				close(failed)
				return
			}
			select {
			case won <- conn:
				cancel()
			default:
				_ = conn.Close()
			}
		})
		select {
		case <-failed:
		case <-time.After(dialStagger):
		case <-ctx.Done():
		}
	}
	attempts.Wait()
	if len(won) == 0 {
		return nil, cmp.Or(errs...)
	}
	return <-won, nil
}
