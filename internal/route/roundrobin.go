package route

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"

	"example.com/tenure/internal/wire"
)

// RoundRobin returns a network that dials the IP addresses of a name in turn. Go's
// dialer would return to the first one that accepts connections, and a frozen or
// partitioned node still does.
func RoundRobin(network wire.Network, lookup func(ctx context.Context, host string) ([]string, error)) wire.Network {
	return &roundRobin{Network: network, lookup: lookup, last: make(map[string]string)}
}

type roundRobin struct {
	wire.Network
	lookup func(ctx context.Context, host string) ([]string, error)

	mu   sync.Mutex
	last map[string]string // the IP address tried last, by NAME:PORT
}

// perAddress limits a dial while the name has other addresses to try.
const perAddress = dialTimeout / 4

func (r *roundRobin) Dial(ctx context.Context, addr string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil || net.ParseIP(host) != nil {
		return r.Network.Dial(ctx, addr)
	}
	ips, err := r.lookup(ctx, host)
	for i := range ips {
		limit := perAddress
		if i == len(ips)-1 {
			limit = dialTimeout
		}
		attempt, cancel := context.WithTimeout(ctx, limit)
		var conn net.Conn
		conn, err = r.Network.Dial(attempt, net.JoinHostPort(r.next(addr, ips), port))
		cancel()
		if err == nil {
			return conn, nil
		}
		if ctx.Err() != nil {
			break
		}
	}
	return nil, fmt.Errorf("dial %s: %w", addr, err)
}

// next starts with the resolver's choice and continues in sorted order, since
// name servers may shuffle their responses.
func (r *roundRobin) next(addr string, ips []string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	ip, sorted := ips[0], slices.Compact(slices.Sorted(slices.Values(ips)))
	if i := slices.Index(sorted, r.last[addr]); i >= 0 {
		ip = sorted[(i+1)%len(sorted)]
	}
	r.last[addr] = ip
	return ip
}
