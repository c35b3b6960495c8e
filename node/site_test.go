package node_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/jepsen-lite/virtual"
	"example.com/tenure/node"
)

// A site is a set of hosts on a simulated network, in virtual time. Each host has
// one data directory and runs at most one node, at HOST:1.
type site struct {
	*testing.T
	net    *virtual.Net
	peers  []node.Peer
	dirs   map[string]string
	hosts  map[string]*virtual.Host
	nodes  map[string]*node.Node
	change func(host string, cfg *node.Config) // optional
}

// onSite runs a subtest on an empty site.
func onSite(t *testing.T, name string, test func(s *site)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			time.Sleep(time.Until(time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC))) // the first epoch depends on the date
			t.Cleanup(func() { time.Sleep(time.Minute) })                        // lets pending timers fire
			test(&site{T: t, net: virtual.NewNet(1), dirs: map[string]string{}, hosts: map[string]*virtual.Host{}, nodes: map[string]*node.Node{}})
		})
	})
}

func (s *site) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// list sets Config.Peers for all nodes.
func (s *site) list(ids ...string) {
	for _, id := range ids {
		s.peers = append(s.peers, node.Peer{ID: id, Addr: id + ":1"})
	}
}

// bootstrap creates a cluster that the first node leads.
func (s *site) bootstrap(ids ...string) {
	s.Helper()
	s.list(ids...)
	s.start(ids...)
	s.ready(ids...)
	s.must(s.nodes[ids[0]].Transfer(within(s.T, time.Minute), ids[0]))
	time.Sleep(time.Second)
}

func (s *site) start(hosts ...string) {
	s.Helper()
	for _, host := range hosts {
		s.must(s.open(host))
	}
}

// open starts a host's node. Hosts "n1" and "n1-new" both run node n1.
func (s *site) open(host string) error {
	if s.dirs[host] == "" {
		s.dirs[host] = s.TempDir()
	}
	s.hosts[host] = s.net.Host(host)
	id, _, _ := strings.Cut(host, "-")
	cfg := node.Config{ID: id, Listen: host + ":1", Peers: s.peers, Dir: s.dirs[host], Network: s.hosts[host], Logger: testLogger().Named(host)}
	if s.change != nil {
		s.change(host, &cfg)
	}
	n, err := node.Open(s.Context(), cfg)
	if err == nil {
		s.nodes[host] = n
		s.Cleanup(func() { n.Close() })
	}
	return err
}

func (s *site) ready(hosts ...string) {
	s.Helper()
	for _, host := range hosts {
		s.must(s.nodes[host].WaitReady(within(s.T, time.Minute)))
	}
}

func (s *site) kill(hosts ...string) {
	for _, host := range hosts {
		s.hosts[host].Die()
	}
	for _, host := range hosts {
		s.nodes[host].Close()
	}
}

// cut drops all traffic between a host and the others named.
func (s *site) cut(host string, others ...string) (heal func()) {
	each := func(change func(from, to string)) {
		for _, other := range others {
			change(host, other)
			change(other, host)
		}
	}
	each(s.net.Cut)
	return func() { each(s.net.Heal) }
}

// grants acquires a new key through a host's node.
func (s *site) grants(host string) {
	s.Helper()
	_, err := acquire(within(s.T, 20*time.Second), s.nodes[host], fmt.Sprint("k", time.Now().UnixNano()), "probe", "1", time.Minute, 0)
	s.must(err)
}

// stopped waits for a host's node to stop and returns the cause.
func (s *site) stopped(host string) error {
	s.Helper()
	select {
	case <-s.nodes[host].Done():
	case <-time.After(20 * time.Second):
		s.Fatalf("%s is still running: %+v", host, s.nodes[host].Status())
	}
	s.nodes[host].Close()
	return s.nodes[host].Err()
}

// tappedStorage calls a function before each log entry is stored.
type tappedStorage struct {
	node.Storage
	before func(*raft.Log)
}

func (t tappedStorage) Open() (node.Stores, error) {
	stores, err := t.Storage.Open()
	stores.Log = tappedLog{stores.Log, t.before}
	return stores, err
}

type tappedLog struct {
	raft.LogStore
	before func(*raft.Log)
}

func (t tappedLog) StoreLogs(entries []*raft.Log) error {
	for _, entry := range entries {
		t.before(entry)
	}
	return t.LogStore.StoreLogs(entries)
}
