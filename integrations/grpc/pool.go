package tenuregrpc

import (
	"context"
	"math"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"

	"example.com/tenure"
	"example.com/tenure/fleet"
)

// idleTimeout is how long an unused connection is kept.
const idleTimeout = time.Minute

// A pool holds one connection for each replica process.
type pool struct {
	addr    func(fleet.Owner) string
	options []grpc.DialOption

	mu    sync.Mutex
	conns map[string]*conn // by Hop.ID; nil after close
}

type conn struct {
	*grpc.ClientConn
	dialErr atomic.Pointer[error] // of the last dial; gRPC keeps only its text

	calls int // guarded by pool.mu, as is used
	used  time.Time
}

// get returns the connection to a replica. The caller must put it back.
func (p *pool) get(to fleet.Hop) (*conn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conns == nil {
		return nil, &tenure.UnavailableError{Reason: "the gRPC router is closed"}
	}
	c := p.conns[to.ID()]
	if c == nil {
		for id, old := range p.conns {
			if old.calls == 0 && time.Since(old.used) > idleTimeout {
				go old.Close()
				delete(p.conns, id)
			}
		}
		var err error
		if c, err = p.connect(to); err != nil {
			return nil, &tenure.UnavailableError{Reason: "invalid Config.Addr or Config.DialOptions", Err: err}
		}
		p.conns[to.ID()] = c
	}
	c.calls++
	return c, nil
}

func (p *pool) put(c *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c.calls--
	c.used = time.Now()
}

func (p *pool) connect(to fleet.Hop) (c *conn, err error) {
	c = new(conn)
	addr := p.addr(to.Owner)
	options := append([]grpc.DialOption{
		grpc.WithTransportCredentials(insecure.NewCredentials()),            // the fleet's TLS is below gRPC
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)), // the client applies its own limit
		grpc.WithIdleTimeout(idleTimeout),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 20 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: 5 * time.Second,
		}),
	}, p.options...)
	options = append(options, grpc.WithDisableRetry(), grpc.WithStatsHandler(tracker{}),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			verified, err := to.Dial(ctx, addr)
			c.dialErr.Store(&err)
			return verified, err
		}))
	host := strings.TrimPrefix(strings.TrimPrefix(addr, "https://"), "http://")
	c.ClientConn, err = grpc.NewClient("passthrough:///"+host, options...)
	return c, err
}

func (p *pool) close() {
	p.mu.Lock()
	conns := p.conns
	p.conns = nil
	p.mu.Unlock()
	for _, c := range conns {
		_ = c.Close() // fails only when called twice
	}
}
