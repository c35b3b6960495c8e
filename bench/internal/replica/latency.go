package replica

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"example.com/tenure/durable"
	"example.com/tenure/durable/remote/postgres"
	"example.com/tenure/node"
)

// poolSize is the number of database connections of each replica, in every system.
const poolSize = 16

// A slowConn adds latency to each round trip, by delaying the first write after a read.
// A relay process would take CPU time from the measured ones.
type slowConn struct {
	net.Conn
	latency time.Duration
	sending atomic.Bool // nothing has been read since the last write
}

func (c *slowConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.sending.Store(false)
	}
	return n, err
}

func (c *slowConn) Write(p []byte) (int, error) {
	if !c.sending.Swap(true) {
		time.Sleep(c.latency)
	}
	return c.Conn.Write(p)
}

// slowNetwork adds latency to the connections between replicas.
type slowNetwork struct {
	node.Network
	latency time.Duration
}

func (n slowNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := n.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return &slowConn{Conn: conn, latency: n.latency}, nil
}

// delayDatabase adds the replica's latency to the connections of config.
func (s *service) delayDatabase(config *pgx.ConnConfig) {
	if dial := config.DialFunc; s.Latency > 0 {
		config.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			return &slowConn{Conn: conn, latency: s.Latency}, nil
		}
	}
}

// openPostgres is [postgres.Open] with the replica's latency.
func (s *service) openPostgres(ctx context.Context, url string) (durable.Backend, func() error, error) {
	if s.Latency == 0 {
		return postgres.Open(ctx, url)
	}
	config, err := pgx.ParseConfig(url)
	if err != nil {
		return nil, nil, err
	}
	s.delayDatabase(config)
	config.RuntimeParams["default_toast_compression"] = "lz4" // as in a direct session of postgres.Open
	config.RuntimeParams["enable_seqscan"] = "off"
	db := stdlib.OpenDB(*config)
	db.SetMaxOpenConns(poolSize)
	db.SetMaxIdleConns(poolSize)
	return durable.Postgres(db), db.Close, nil
}
