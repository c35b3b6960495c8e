package node_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/node"
)

const pathMTU = 1400

// A narrowNetwork mistreats the large messages of a host.
type narrowNetwork struct {
	node.Network
	site *narrowSite
	from string
}

func (n narrowNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := n.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return &narrowConn{Conn: conn, network: n, to: strings.TrimSuffix(addr, ":1")}, nil
}

type narrowConn struct {
	net.Conn
	network narrowNetwork
	to      string
	passed  atomic.Int64 // bytes of large writes since the last response
	stuck   atomic.Bool  // TCP delivers nothing after a lost segment
}

func (c *narrowConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.passed.Store(0)
	if c.network.site.olderRelease {
		copy(p, bytes.ReplaceAll(p[:n], []byte(`"Receiving"`), []byte(`"Undefined"`)))
	}
	return n, err
}

func (c *narrowConn) Write(p []byte) (int, error) {
	site := c.network.site
	if len(p) > pathMTU && site.isNarrow(c.network.from, c.to) && c.passed.Add(int64(len(p))) > site.passes {
		c.stuck.Store(true)
		if site.resets {
			time.AfterFunc(site.resetsAfter, func() { c.Close() })
		}
		if site.once {
			site.widen(c.to)
		}
	}
	if c.stuck.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// A narrowing says what happens to the large messages on a narrow link. By default they are lost.
type narrowing struct {
	passes       int64 // bytes of each that still arrive
	resets       bool  // the connection is closed
	resetsAfter  time.Duration
	once         bool // a link recovers after its first large message
	olderRelease bool // the followers do not report what they receive
}

// A narrowSite can limit the size of messages on the links of some hosts.
type narrowSite struct {
	*site
	narrowing
	mu   sync.Mutex
	near []string // the hosts at one end of those links
	far  []string // the hosts at the other end
	log  strings.Builder
}

func newNarrowSite(s *site, how narrowing) *narrowSite {
	n := &narrowSite{site: s, narrowing: how, near: []string{"n1"}}
	s.change = func(from string, cfg *node.Config) {
		cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: &n.log, Mutex: &n.mu})
		cfg.SnapshotThreshold = 16
		cfg.Network = narrowNetwork{Network: cfg.Network, site: n, from: from}
	}
	return n
}

func (n *narrowSite) isNarrow(from, to string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Contains(n.near, from) && slices.Contains(n.far, to) || slices.Contains(n.near, to) && slices.Contains(n.far, from)
}

func (n *narrowSite) limit(hosts ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.far = slices.Clone(hosts)
}

func (n *narrowSite) widen(host string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.far = slices.DeleteFunc(n.far, func(far string) bool { return far == host })
}

// throttle limits each connection from n1 to the given bytes per second.
func (s *site) throttle(rate int) {
	for _, peer := range s.peers {
		s.net.Throttle("n1", peer.ID, rate)
	}
}

// logged returns the number of log lines that contain all the texts.
func (n *narrowSite) logged(texts ...string) (count int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for line := range strings.Lines(n.log.String()) {
		if !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(line, text) }) {
			count++
		}
	}
	return count
}

// acquireMany asks a node for keys in one request, and returns the first result.
func (s *site) acquireMany(id string, count int, timeout time.Duration) error {
	prefix := rand.Text()[:6]
	asks := make([]tenure.Ask, count)
	for i := range asks {
		asks[i] = tenure.Ask{Key: fmt.Sprint(prefix, "/", i), RequestID: fmt.Sprint(time.Now().UnixNano(), i), TTL: 10 * time.Second}
	}
	return s.nodes[id].Acquire(within(s.T, timeout), tenure.AcquireRequest{Owner: "caller/1", Asks: asks})[0].Err
}

func TestLeaderThatCannotCommitResigns(t *testing.T) {
	for _, c := range []struct {
		name          string
		nodes, narrow []string
		keys          int
		how           narrowing
		phase         time.Duration // since the holders' latest grant
	}{
		{name: "wrong MTU", nodes: threeNodes, narrow: threeNodes[1:], keys: 200},
		{name: "the largest entry", nodes: threeNodes, narrow: threeNodes[1:], keys: 4000},
		{name: "the largest entry before a renewal", nodes: threeNodes, narrow: threeNodes[1:], keys: 4000, phase: holder.DefaultTTL * 3 / 10},
		{name: "a proxy resets large requests", nodes: threeNodes, narrow: threeNodes[1:], keys: 200, how: narrowing{resets: true}},
		{name: "a proxy passes the first 16 KiB", nodes: threeNodes, narrow: threeNodes[1:], keys: 3000, how: narrowing{passes: 16 << 10}},
		{name: "followers of an older release", nodes: threeNodes, narrow: threeNodes[1:], keys: 4000, how: narrowing{olderRelease: true}},
		{name: "one of four followers takes entries", nodes: fiveNodes, narrow: fiveNodes[2:], keys: 200},
	} {
		onSite(t, c.name, func(site *site) {
			s := newNarrowSite(site, c.how)
			s.bootstrap(c.nodes...)
			gates := map[string]context.Context{}
			for _, id := range c.nodes[1:] {
				gates[id] = s.hold(s.nodes[id], id)
			}
			time.Sleep(c.phase)
			s.limit(c.narrow...)
			if s.acquireMany("n1", c.keys, 2*time.Second) == nil {
				s.Fatal("the large entry was committed")
			}
			time.Sleep(6 * time.Second)
			_, settled := s.leader()
			time.Sleep(10 * time.Second)

			if id, term := s.leader(); id == "" || id == "n1" || term != settled {
				s.Errorf("%q leads in term %d, want another node than n1 in term %d", id, term, settled)
			}
			for id, gate := range gates {
				if gate.Err() != nil {
					s.Errorf("%s: %v", id, context.Cause(gate))
				}
			}
			for _, id := range c.narrow {
				if count := s.logged(" n1: ", "does not take log entries", "peer="+id, "error="); count != 1 {
					s.Errorf("n1 has named %s in %d warnings, want 1", id, count)
				}
			}
			if count := s.logged("giving up the leadership"); count != 1 {
				s.Errorf("a leader has resigned %d times, want once", count)
			}
			s.limit()
			s.must(s.nodes["n1"].Transfer(within(s.T, time.Minute), "n1"))
			s.grants("n2")
		})
	}
}

func TestLeaderStaysIfResigningCannotHelp(t *testing.T) {
	for name, c := range map[string]struct {
		fault   func(s *narrowSite)
		commits bool
		warns   int
	}{
		"one follower takes no entries": {func(s *narrowSite) { s.limit("n2") }, true, 1},
		"one follower is down":          {func(s *narrowSite) { s.kill("n2") }, true, 0},
		"one follower is cut off":       {func(s *narrowSite) { s.cut("n2", "n1", "n3") }, true, 0},
		"the others are no majority":    {func(s *narrowSite) { s.kill("n3"); s.limit("n2") }, false, 1},
	} {
		onSite(t, name, func(site *site) {
			s := newNarrowSite(site, narrowing{})
			s.bootstrap(threeNodes...)
			_, before := s.leader()
			c.fault(s)
			if err := s.acquireMany("n1", 3000, 10*time.Second); (err == nil) != c.commits {
				s.Errorf("the large request returned %v", err)
			}
			time.Sleep(15 * time.Second)
			if id, term := s.leader(); id != "n1" || term != before {
				s.Errorf("%q leads in term %d, want n1 in term %d", id, term, before)
			}
			if count := s.logged("does not take log entries"); count != c.warns {
				s.Errorf("the log has %d warnings, want %d", count, c.warns)
			}
		})
	}
}

func TestLeaderStaysOnSlowLinks(t *testing.T) {
	for _, c := range []struct{ keys, rate int }{{3000, 44 << 10}, {3000, 16 << 10}, {3000, 8 << 10}, {300, 8 << 10}} {
		onSite(t, fmt.Sprintf("%d keys at %d bytes per second", c.keys, c.rate), func(site *site) {
			s := newNarrowSite(site, narrowing{})
			s.bootstrap(threeNodes...)
			_, before := s.leader()
			s.throttle(c.rate)
			began := time.Now()
			s.must(s.acquireMany("n1", c.keys, time.Minute))
			if took := time.Since(began); took < time.Second {
				s.Errorf("inconclusive: the request took only %v", took)
			}
			time.Sleep(5 * time.Second)
			if _, term := s.leader(); term != before || s.logged("does not take log entries")+s.logged("failed to appendEntries") > 0 {
				s.Errorf("the term is %d, want %d and no failure in the log:\n%s", term, before, &s.log)
			}
		})
	}
}

func TestLeaderStaysAfterOneReset(t *testing.T) {
	for name, how := range map[string]narrowing{
		"at the start":  {resets: true, once: true},
		"in the middle": {resets: true, once: true, passes: 48 << 10, resetsAfter: 1500 * time.Millisecond},
	} {
		onSite(t, name, func(site *site) {
			s := newNarrowSite(site, how)
			s.bootstrap(threeNodes...)
			s.throttle(32 << 10)
			s.limit("n2", "n3")
			s.must(s.acquireMany("n1", 3000, 10*time.Second))
			if s.logged("giving up the leadership") > 0 {
				s.Error("the leader has resigned")
			}
		})
	}
}

func TestRepeatedBeginningsAreNoProgress(t *testing.T) {
	onSite(t, "a slow proxy resets each request after 48 KiB", func(site *site) {
		s := newNarrowSite(site, narrowing{resets: true, passes: 48 << 10, resetsAfter: 1500 * time.Millisecond})
		s.bootstrap(threeNodes...)
		s.throttle(32 << 10)
		s.limit("n2", "n3")
		s.acquireMany("n1", 3000, time.Second)
		time.Sleep(6 * time.Second)
		if id, _ := s.leader(); id == "" || id == "n1" {
			s.Errorf("%q leads, want another node than n1", id)
		}
	})
}

// outdate stops n3 and writes until it needs a snapshot of about 500 KB.
func (s *site) outdate() {
	s.kill("n3")
	for i := range 100 {
		asks := make([]tenure.Ask, 50)
		for j := range asks {
			asks[j] = tenure.Ask{Key: fmt.Sprint(rand.Text(), rand.Text(), rand.Text()), RequestID: fmt.Sprint(i), TTL: time.Minute}
		}
		s.must(s.nodes["n1"].Acquire(within(s.T, time.Second), tenure.AcquireRequest{Owner: "filler/1", Asks: asks})[0].Err)
	}
	time.Sleep(3 * time.Second)
}

func TestLeaderStaysDuringASnapshot(t *testing.T) {
	onSite(t, "a slow transfer causes no election", func(site *site) {
		s := newNarrowSite(site, narrowing{})
		s.bootstrap(threeNodes...)
		_, before := s.leader()
		s.outdate()
		s.throttle(16 << 10)
		s.start("n3")
		s.must(s.acquireMany("n1", 3000, 10*time.Second))
		if s.logged("installing snapshot on") != 1 || s.nodes["n3"].Ready() == nil {
			s.Error("inconclusive: n3 is not receiving a snapshot")
		}
		s.ready("n3")
		if _, term := s.leader(); term != before || s.logged("does not take log entries") > 0 {
			s.Errorf("the term is %d, want %d and no warning", term, before)
		}
	})
}

// leaveBehind stops n3 and writes about 1 MB, which it can get from the log in one request.
func (s *site) leaveBehind() {
	s.kill("n3")
	time.Sleep(time.Second) // the request that waits for its return is empty
	for range 10 {
		s.must(s.acquireMany("n1", 3000, time.Second))
	}
}

func TestSlowCatchUpIsNoFailure(t *testing.T) {
	for name, how := range map[string]narrowing{"this release": {}, "an older release": {olderRelease: true}} {
		onSite(t, name, func(site *site) {
			s := newNarrowSite(site, how)
			s.bootstrap(threeNodes...)
			s.leaveBehind()
			s.throttle(100 << 10)
			s.start("n3")
			began := time.Now()
			s.ready("n3")
			if took := time.Since(began); took < 5*time.Second {
				s.Errorf("inconclusive: n3 caught up in %v", took)
			}
			if s.logged("does not take log entries") > 0 {
				s.Error("n1 has warned about n3")
			}
		})
	}
}

func TestLostTransferHidesNoStuckLeader(t *testing.T) {
	for name, c := range map[string]struct {
		lag    func(*site)
		how    narrowing
		within time.Duration
	}{
		"a catch-up is lost":    {(*site).leaveBehind, narrowing{}, 5 * time.Second},
		"a snapshot is lost":    {(*site).outdate, narrowing{}, 8 * time.Second},
		"a snapshot breaks off": {(*site).outdate, narrowing{passes: 16 << 10}, 8 * time.Second},
	} {
		onSite(t, name, func(site *site) {
			s := newNarrowSite(site, c.how)
			s.bootstrap(threeNodes...)
			c.lag(site)
			s.limit("n2", "n3")
			s.start("n3")
			time.Sleep(time.Second)
			began := time.Now()
			s.acquireMany("n1", 3000, time.Second)
			s.grants("n2")
			if took := time.Since(began); took > c.within {
				s.Errorf("grants resumed after %v, want at most %v", took, c.within)
			}
			if count := s.logged(" n1: ", "does not take log entries", "peer=n3"); count != 1 {
				s.Errorf("n1 has named n3 in %d warnings, want 1", count)
			}
			s.ready("n3")
		})
	}
}

// Without resignations, the first large entry would stop all commits until the fault ends.
func TestAllLinksLoseLargeMessages(t *testing.T) {
	for _, nodes := range [][]string{threeNodes, fiveNodes} {
		onSite(t, fmt.Sprint(len(nodes), " nodes"), func(site *site) {
			s := newNarrowSite(site, narrowing{})
			s.near = nodes
			s.bootstrap(nodes...)
			s.limit(nodes...)
			for round := range len(nodes) + 1 {
				stuck, before := s.leader()
				if s.acquireMany(stuck, 200, time.Second) == nil {
					s.Fatal("the large entry was committed")
				}
				time.Sleep(6 * time.Second)
				next, term := s.leader()
				if term <= before || s.acquireMany(next, 1, time.Second) != nil {
					s.Fatalf("round %d: %q grants nothing in term %d, after %s in term %d", round, next, term, stuck, before)
				}
			}
			id, before := s.leader()
			time.Sleep(10 * time.Second)
			s.limit()
			s.must(s.acquireMany(id, 200, time.Second))
			s.ready(nodes...)
			if _, term := s.leader(); term != before {
				s.Errorf("the term rose from %d to %d without a lost entry", before, term)
			}
		})
	}
}

func TestLeaderStaysWithSlowFollowerDisks(t *testing.T) {
	onSite(t, "commits take 2.5 s", func(s *site) {
		disks := s.simulateDisks()
		s.bootstrap(threeNodes...)
		for range 5 {
			disks["n2"].Slow(500 * time.Millisecond)
			disks["n3"].Slow(500 * time.Millisecond)
			s.settle()
		}
		_, before := s.leader()
		s.settle()
		if _, term := s.leader(); term != before {
			s.Errorf("the term rose from %d to %d", before, term)
		}
	})
}

func TestFollowerIsNotStuckAfterItsDiskHung(t *testing.T) {
	onSite(t, "the disk hangs for 30 s", func(site *site) {
		s := newNarrowSite(site, narrowing{})
		disks := s.simulateDisks()
		s.bootstrap(threeNodes...)
		heal := disks["n3"].Hang()
		s.must(s.acquireMany("n1", 10, time.Minute))
		time.Sleep(30 * time.Second)
		heal()
		time.Sleep(20 * time.Second)
		if s.logged("does not take log entries") > 0 {
			s.Errorf("the leader has warned of a follower:\n%s", &s.log)
		}
	})
}

func TestResignedLeaderReturnsAsLastResort(t *testing.T) {
	onSite(t, "the followers cannot reach each other", func(site *site) {
		s := newNarrowSite(site, narrowing{})
		s.bootstrap(threeNodes...)
		s.block("n2-n3")
		s.limit("n2", "n3")
		_, before := s.leader()
		s.acquireMany("n1", 200, time.Second)
		for waited := time.Now(); s.logged("giving up the leadership") == 0; time.Sleep(10 * time.Millisecond) {
			if time.Since(waited) > 2*time.Second {
				s.Fatal("n1 has not resigned")
			}
		}
		s.limit()
		time.Sleep(6 * node.DefaultElectionTimeout)
		if term := s.nodes["n1"].Status().Term; term != before {
			s.Errorf("n1 has begun term %d before the others had five election timeouts", term)
		}
		s.grants("n2")
	})
}
