package node_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/jepsen-lite/virtual"
	"example.com/tenure/node"
)

// TestMain has more tests at once than there are processors: they wait for elections
// most of the time.
func TestMain(m *testing.M) {
	longtest.Overlap(10)
	longtest.RelaxGC()
	m.Run()
}

// loopbacks has the simulated network of each test that runs in [inVirtualTime].
var loopbacks sync.Map

// inVirtualTime runs a test whose nodes all share one simulated host, so that they can
// use the same addresses as in real time.
func inVirtualTime(t *testing.T, test func(*testing.T)) {
	t.Helper()
	if testing.Short() {
		t.Skip("simulates a cluster for several seconds")
	}
	synctest.Test(t, func(t *testing.T) {
		loopbacks.Store(t, virtual.NewNet(1).Host("127.0.0.1"))
		t.Cleanup(func() { loopbacks.Delete(t) })
		test(t)
	})
}

// loopback returns the test's network, which is TCP outside [inVirtualTime].
func loopback(t *testing.T) node.Network {
	if network, ok := loopbacks.Load(t); ok {
		return network.(node.Network)
	}
	return node.TCP()
}

// A cluster is some nodes with their data on the disk.
type cluster struct {
	t     *testing.T
	net   *virtual.Net // nil is the test's loopback
	peers []node.Peer
	dirs  map[string]string
	nodes map[string]*node.Node
	// change, if set, changes the config of every node that is opened.
	change func(*node.Config)
}

// newCluster bootstraps a cluster of that many nodes and waits until all can serve.
func newCluster(t *testing.T, size int) *cluster { return newClusterWith(t, size, nil) }

// newClusterWith is newCluster with changed configs.
func newClusterWith(t *testing.T, size int, change func(*node.Config)) *cluster {
	t.Helper()
	return newClusterOn(t, nil, size, change)
}

// newVirtualCluster is newClusterWith within [synctest.Test], for a test that counts on a leader
// that stays, or on an answer in time: on a busy host it has neither in real time.
func newVirtualCluster(t *testing.T, size int, change func(*node.Config)) *cluster {
	t.Helper()
	return newClusterOn(t, virtual.NewNet(1), size, change)
}

func newClusterOn(t *testing.T, network *virtual.Net, size int, change func(*node.Config)) *cluster {
	t.Helper()
	if network == nil {
		needsRealTime(t)
	}
	c := &cluster{t: t, net: network, dirs: make(map[string]string), nodes: make(map[string]*node.Node), change: change}
	for i := range size {
		id := fmt.Sprint("n", i+1)
		addr := id + ":1"
		if network == nil {
			addr = freeport.For(t)
		}
		c.peers = append(c.peers, node.Peer{ID: id, Addr: addr})
		c.dirs[id] = t.TempDir()
	}
	for _, p := range c.peers {
		c.open(p.ID)
	}
	c.ready()
	return c
}

func needsRealTime(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("a bootstrap in real time takes seconds")
	}
}

// newGrowing is a cluster of one node that others can join: that node was bootstrapped
// alone, and has a list with another one since.
func newGrowing(t *testing.T) *cluster {
	t.Helper()
	c := newCluster(t, 1)
	c.close()
	c.peers, c.dirs["n2"] = append(c.peers, node.Peer{ID: "n2", Addr: freeport.For(t)}), t.TempDir()
	c.open("n1")
	c.ready()
	return c
}

func (c *cluster) config(id string) node.Config {
	cfg := node.Config{ID: id, Dir: c.dirs[id], Peers: c.peers, Network: loopback(c.t), ElectionTimeout: 200 * time.Millisecond, Logger: testLogger()}
	for _, p := range c.peers {
		if p.ID == id {
			cfg.Listen = p.Addr
		}
	}
	if c.net != nil {
		cfg.Network = c.net.Host(id)
	}
	if c.change != nil {
		c.change(&cfg)
	}
	return cfg
}

func testLogger() hclog.Logger {
	level := hclog.Off
	if os.Getenv("TENURE_TEST_LOG") != "" {
		level = hclog.Debug
	}
	return hclog.New(&hclog.LoggerOptions{Level: level, Output: os.Stderr})
}

// open starts a node; the test's end closes it.
func (c *cluster) open(id string) *node.Node {
	c.t.Helper()
	n, err := node.Open(context.Background(), c.config(id))
	if err != nil {
		c.t.Fatalf("opening %s: %v", id, err)
	}
	c.nodes[id] = n
	c.t.Cleanup(func() { n.Close() })
	return n
}

// close closes all nodes.
func (c *cluster) close() {
	for _, n := range c.nodes {
		n.Close()
	}
}

// ready waits until every node can serve.
func (c *cluster) ready() {
	c.t.Helper()
	ctx := within(c.t, time.Minute)
	for id, n := range c.nodes {
		if err := n.WaitReady(ctx); err != nil {
			c.t.Fatalf("%s: %v", id, err)
		}
	}
}

// leader waits until a node leads and returns it.
func (c *cluster) leader() *node.Node {
	c.t.Helper()
	ctx := within(c.t, 20*time.Second)
	for ctx.Err() == nil {
		for _, n := range c.nodes {
			if n.Err() == nil && n.Status().Role == tenure.RoleLeader {
				return n
			}
		}
		time.Sleep(5 * time.Millisecond)
	}
	c.t.Fatal("no leader")
	return nil
}

// handOver has another node lead: that one, or any if id is empty. A host that is busy
// may take more than one transfer for it.
func (c *cluster) handOver(id string) {
	c.t.Helper()
	ctx := within(c.t, time.Minute)
	for before := c.leader().Status().ID; ; {
		leader := c.leader()
		if now := leader.Status().ID; now == id || id == "" && now != before {
			return
		}
		if err := leader.Transfer(ctx, id); ctx.Err() != nil {
			c.t.Fatalf("%q does not lead: %v", id, err)
		}
	}
}

// remove removes a member by way of another one, and asks again for as long as it is not
// known to be done: with a leader that dies, or voters that are slow to answer.
func remove(t *testing.T, id string, by *node.Node) {
	t.Helper()
	ctx := within(t, time.Minute)
	for {
		err := by.Remove(ctx, id)
		if err == nil || strings.Contains(err.Error(), "the id of a member") { // removed by the time before
			return
		}
		if ctx.Err() != nil {
			t.Errorf("%s is not removed: %v", id, err)
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// dial returns a client that knows all first members.
func (c *cluster) dial() *client.Client {
	c.t.Helper()
	var addrs []string
	for _, p := range c.peers {
		addrs = append(addrs, p.Addr)
	}
	client, err := client.Dial(client.Config{Addrs: addrs, Network: loopback(c.t)})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { client.Close() })
	return client
}

// awaitWaiter waits until somebody waits for a key at whatever node leads.
func (c *cluster) awaitWaiter() {
	c.t.Helper()
	for ctx := within(c.t, time.Minute); c.leader().Status().Waiting == 0; time.Sleep(time.Millisecond) {
		if ctx.Err() != nil {
			c.t.Fatal("nobody waits")
		}
	}
}

// others returns the nodes that are open besides n.
func (c *cluster) others(n *node.Node) []*node.Node {
	var out []*node.Node
	for _, p := range c.peers {
		if o := c.nodes[p.ID]; o != nil && o != n && o.Err() == nil {
			out = append(out, o)
		}
	}
	return out
}

// within returns a context that bounds a step of a test.
func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

func acquire(ctx context.Context, s tenure.Store, key, owner, id string, ttl, wait time.Duration) (tenure.Grant, error) {
	r := s.Acquire(ctx, tenure.AcquireRequest{Owner: owner, Asks: []tenure.Ask{{Key: key, RequestID: id, TTL: ttl, Wait: wait}}})[0]
	return r.Grant, r.Err
}

func renew(ctx context.Context, s tenure.Store, key, owner string, epoch uint64, ttl time.Duration) (tenure.Grant, error) {
	r := s.Renew(ctx, tenure.RenewRequest{Owner: owner, Renewals: []tenure.Renewal{{Key: key, Epoch: epoch, TTL: ttl}}})[0]
	return r.Grant, r.Err
}

func release(ctx context.Context, s tenure.Store, key, owner string, epoch uint64) error {
	return s.Release(ctx, tenure.ReleaseRequest{Owner: owner, Endings: []tenure.Ending{{Key: key, Epoch: epoch}}})[0].Err
}

func releaseTo(ctx context.Context, s tenure.Store, key, owner string, epoch uint64, next tenure.Successor) tenure.Result {
	return s.Release(ctx, tenure.ReleaseRequest{Owner: owner, Endings: []tenure.Ending{{Key: key, Epoch: epoch, Successor: next}}})[0]
}

// A plug is the network of one node, which a test can pull: then nothing goes
// in or out any more, as if the host had died.
type plug struct {
	node.Network

	mu     sync.Mutex
	pulled bool
	conns  map[net.Conn]struct{}
}

func newPlug() *plug { return &plug{Network: node.TCP(), conns: make(map[net.Conn]struct{})} }

var errPulled = errors.New("the plug was pulled")

func (p *plug) pull() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pulled = true
	for conn := range p.conns {
		conn.Close()
	}
}

func (p *plug) keep(conn net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.pulled {
		conn.Close()
		return nil, errPulled
	}
	p.conns[conn] = struct{}{}
	return conn, nil
}

// Dial implements [node.Network].
func (p *plug) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return p.keep(p.Network.Dial(ctx, addr))
}

// Listen implements [node.Network].
func (p *plug) Listen(addr string) (net.Listener, error) {
	l, err := p.Network.Listen(addr)
	return plugListener{l, p}, err
}

type plugListener struct {
	net.Listener
	plug *plug
}

// Accept accepts and drops connections while the plug is pulled.
func (l plugListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.plug.keep(l.Listener.Accept())
		if !errors.Is(err, errPulled) {
			return conn, err
		}
	}
}
