package seats

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/outcome"
	"example.com/tenure/internal/route"
	"example.com/tenure/internal/seats/view"
	"example.com/tenure/internal/wire"
)

// A connection is the replica's client of its cluster, and that client's copy of the seats.
type connection struct {
	cfg    *Config
	view   *view.View
	local  *localNode
	client *client.Client
	keys   []string // Each seat has one lease key.

	directed atomic.Bool // the client has been pinned to the known cluster
	reached  atomic.Bool // a voter has connected to the advertised address
	seated   atomic.Bool // the replica holds a seat
	vacated  atomic.Bool // the replica is leaving, and neither has a seat nor is taking one

	mu      sync.Mutex
	lastErr error // lastErr is why the last connection to or from a voter failed.
}

func newConnection(cfg *Config, known *view.View, local *localNode) (c *connection, err error) {
	c = &connection{cfg: cfg, view: known, local: local}
	for i := range maxCount {
		c.keys = append(c.keys, fmt.Sprint(cfg.prefix(), i))
	}
	c.client, err = client.Dial(client.Config{Addrs: []string{cfg.Node.Advertise}, Follow: cfg.prefix(), TLS: cfg.Node.TLS, Network: cfg.Node.Network})
	return c, err
}

// seats returns the seats in the client's copy, and whether a leader has recently confirmed it.
func (c *connection) seats() (b seatTable, fresh bool) { return c.seatsWithin(staleAfter) }

func (c *connection) seatsWithin(age time.Duration) (b seatTable, fresh bool) {
	for i, key := range c.keys {
		o := c.client.Owner(key)
		b[i] = seat{occupant: parseOccupant(o.Owner), epoch: o.Epoch, held: o.Held, expired: o.Expired}
		fresh = o.Age >= 0 && o.Age < age
	}
	return b, fresh
}

// publicReferral returns the voters to which the node refers clients. It returns nil until the replica's own
// client is pinned to the cluster. That client could otherwise follow the referral to a voter's former
// address, and reach another cluster there.
func (c *connection) publicReferral() *wire.Referral {
	if !c.directed.Load() {
		return nil
	}
	return c.referral()
}

func (c *connection) referral() *wire.Referral {
	l := c.view.Lineage()
	voters := c.view.Snapshot().Voters()
	if c.local.node() == nil || l.ClusterID == "" || len(voters) == 0 {
		return nil
	}
	return &wire.Referral{ClusterID: l.ClusterID, Predecessors: l.Predecessors, Voters: voters}
}

// follow directs the client to the voters as soon as the seats show them. It needs no DNS.
func (c *connection) follow(context.Context) {
	b, connected := c.seats()
	var seated []string
	for _, s := range b {
		c.view.RaiseLimits(httpapi.Lineage{LargestTTLMillis: s.largestTTL.Milliseconds(), HighestEpoch: s.epoch})
		if !s.vacant() && s.addr != "" {
			seated = append(seated, s.addr)
		}
	}
	if connected {
		c.view.SetSeated(seated)
	}
	if to := c.referral(); to != nil {
		route.PoolOf(c.client).Direct(to)
		c.directed.Store(true)
	}
}

// askToReach has a voter connect to this replica's advertised address.
func (c *connection) askToReach(ctx context.Context, voter string) error {
	var found wire.Identity
	if err := route.PoolOf(c.client).Ask(ctx, voter, wire.OpReach, c.cfg.Node.Advertise, &found); err != nil {
		return err
	}
	if found.Incarnation != c.local.node().Status().Incarnation {
		return fmt.Errorf("node %s responds at that address", found.ID)
	}
	return nil
}

// probe finds out why the client reaches no voter, which the client does not report.
func (c *connection) probe(ctx context.Context) {
	if _, connected := c.seats(); connected || !c.directed.Load() {
		if c.reached.Load() {
			c.setLastErr(nil)
		}
		return
	}
	pool := route.PoolOf(c.client)
	addrs := pool.Addrs()
	addr := addrs[rand.IntN(len(addrs))]
	if _, _, err := pool.Get(ctx, addr); err != nil {
		c.setLastErr(fmt.Errorf("connect to %s: %w", addr, err))
	}
	sleep(ctx, searchInterval)
}

func (c *connection) setLastErr(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastErr = err
}

// lastError returns a remark on the last failure to connect, or "".
func (c *connection) lastError() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lastErr == nil {
		return ""
	}
	return " (last error: " + outcome.Reason(c.lastErr) + ")"
}

func (c *connection) errUnreached() error {
	return refuse("no voter has reached this replica at %s yet%s: check its advertised address and the firewall", c.cfg.Node.Advertise, c.lastError())
}

// A confirmation is a linearizable read of the members and the seats.
type confirmation struct {
	conn    *wire.Conn
	cluster string
	members []tenure.Member
	table   seatTable
}

// confirm reads the members and the seats linearizably. It asks all voters concurrently, because membership
// changes are needed precisely when some voters are dead.
func (c *connection) confirm(ctx context.Context) (confirmation, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	pool := route.PoolOf(c.client)
	addrs := pool.Addrs()
	results := make(chan *confirmation, len(addrs))
	for _, addr := range addrs {
		go func() { results <- c.confirmAt(ctx, pool, addr) }()
	}
	for range addrs {
		if confirmed := <-results; confirmed != nil {
			return *confirmed, nil
		}
	}
	return confirmation{}, errors.New("no voter responds")
}

func (c *connection) confirmAt(ctx context.Context, pool *route.Pool, addr string) *confirmation {
	conn, peer, err := pool.Get(ctx, addr)
	if err != nil {
		return nil
	}
	confirmed := &confirmation{conn: conn, cluster: peer.ClusterID}
	if conn.Ask(ctx, wire.OpMembers, 0, nil, &confirmed.members) != nil {
		return nil
	}
	var page tenure.Page
	err = conn.AskFor(ctx, wire.OpList, 0, tenure.Listing{Prefix: c.cfg.prefix()}, func(response []byte) (err error) {
		page, err = wire.DecodePage(response)
		return err
	})
	if err != nil {
		return nil
	}
	for _, v := range page.Views {
		if i := slices.Index(c.keys, v.Record.Key); i >= 0 {
			confirmed.table[i] = seat{occupant: parseOccupant(v.Record.Owner), held: v.Record.Held, expired: v.Expired}
		}
	}
	return confirmed
}
