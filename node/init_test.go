package node_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/node"
)

func (s *site) startManual(hosts ...string) {
	s.list("n1", "n2", "n3")
	s.change = func(_ string, cfg *node.Config) { cfg.ManualBootstrap = true }
	s.start(hosts...)
}

func (s *site) initOn(host string) node.InitResult {
	s.Helper()
	result, err := s.nodes[host].Init(within(s.T, time.Minute))
	s.must(err)
	return result
}

// waitsFor checks that a node stays without a cluster and reports the reason.
func (s *site) waitsFor(host, reason string) {
	s.Helper()
	time.Sleep(6 * time.Second)
	if status := s.nodes[host].Status(); status.ClusterID != "" || !strings.Contains(status.WaitsFor, reason) {
		s.Fatalf("%s has cluster %q and waits for %q, want %q", host, status.ClusterID, status.WaitsFor, reason)
	}
}

func TestManualBootstrap(t *testing.T) {
	t.Parallel()
	all := []string{"n1", "n2", "n3"}
	onSite(t, "one start without the volumes", func(s *site) {
		s.startManual(all...)
		s.waitsFor("n1", "tenure init")
		first := s.initOn("n3")
		s.ready(all...)
		s.kill(all...)
		volumes := s.dirs
		s.dirs = map[string]string{}
		s.start(all...)
		s.waitsFor("n3", "volume mounts")
		s.kill(all...)
		s.dirs = volumes
		s.start(all...)
		if again := s.initOn("n2"); !first.Created || again != (node.InitResult{ClusterID: first.ClusterID}) {
			s.Errorf("first %+v, then %+v", first, again)
		}
		s.grants("n1")
	})
	onSite(t, "wiped node rejoins with or without init", func(s *site) {
		s.startManual(all...)
		first := s.initOn("n1")
		s.ready(all...)
		wipe := func(host string) {
			s.kill(host)
			delete(s.dirs, host)
			s.start(host)
		}
		wipe("n1")
		s.ready("n1")
		wipe("n2")
		if again := s.initOn("n2"); again != (node.InitResult{ClusterID: first.ClusterID}) {
			s.Errorf("first %+v, then %+v", first, again)
		}
		wipe("n1")
		wipe("n2")
		if result, err := s.nodes["n1"].Init(within(s.T, 10*time.Second)); !errors.Is(err, tenure.ErrUnavailable) {
			s.Errorf("init on a wiped majority: %+v, %v", result, err)
		}
	})
	onSite(t, "failed init does not linger", func(s *site) {
		s.startManual("n1", "n2")
		if _, err := s.nodes["n1"].Init(within(s.T, 3*time.Second)); !errors.Is(err, tenure.ErrUnavailable) || !strings.Contains(err.Error(), "n3 at n3:1") {
			s.Errorf("init without n3: %v", err)
		}
		s.start("n3")
		s.waitsFor("n1", "tenure init")
	})
	onSite(t, "one node lacks the setting", func(s *site) {
		s.startManual("n2", "n3")
		s.change = nil
		s.start("n1")
		s.waitsFor("n1", "tenure init")
		s.initOn("n1")
	})
	onSite(t, "concurrent calls", func(s *site) {
		s.startManual(all...)
		ids := make([]string, len(all))
		var calls sync.WaitGroup
		for i, host := range all {
			calls.Go(func() {
				result, err := s.nodes[host].Init(within(s.T, time.Minute))
				ids[i] = result.ClusterID
				if err != nil {
					s.Error(err)
				}
			})
		}
		calls.Wait()
		if len(slices.Compact(ids)) != 1 {
			s.Errorf("several clusters: %v", ids)
		}
	})
	onSite(t, "id differs from the list", func(s *site) {
		s.peers = []node.Peer{{ID: "N1", Addr: "n1:1"}}
		s.start("n1")
		s.waitsFor("n1", `id is "n1", but the peer list has "N1"`)
		if _, err := s.nodes["n1"].Init(s.Context()); !errors.Is(err, tenure.ErrInvalid) {
			s.Errorf("init: %v", err)
		}
	})
}

func TestJoinThroughSeveralAddresses(t *testing.T) {
	onSite(t, "first is down", func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		s.kill("n3")
		s.change = func(_ string, cfg *node.Config) { cfg.Peers, cfg.Join = nil, "n3:1,n2:1" }
		s.start("n4")
		s.ready("n4")
	})
}

// withNames is a network on which a host also responds as HOST.internal.
type withNames struct{ node.Network }

func (n withNames) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return n.Network.Dial(ctx, strings.Replace(addr, ".internal", "", 1))
}

func TestNodeAtAListedMembersAddress(t *testing.T) {
	startAs := func(s *site, id string) {
		s.kill("n3")
		delete(s.dirs, "n3")
		s.change = func(_ string, cfg *node.Config) { cfg.ID = id }
		s.start("n3")
	}
	onSite(t, "a mistyped id costs no majority", func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		startAs(s, "n33")
		s.waitsFor("n3", `id is "n33", but the peer list has "n3" at n3:1`)
		s.kill("n3")
		s.grants("n1")
		startAs(s, "n3")
		s.ready("n3")
	})
	onSite(t, "the list has host names", func(s *site) {
		id3 := "n3"
		s.change = func(host string, cfg *node.Config) {
			cfg.Network = withNames{cfg.Network}
			cfg.Peers = []node.Peer{{ID: "n1", Addr: "n1.internal:1"}, {ID: "n2", Addr: "n2.internal:1"}, {ID: "n3", Addr: "n3.internal:1"}}
			if host == "n3" {
				cfg.ID = id3
			}
		}
		s.bootstrap("n1", "n2", "n3")
		s.kill("n3")
		delete(s.dirs, "n3")
		id3 = "n33"
		s.start("n3")
		s.waitsFor("n3", `id is "n33", but the peer list has "n3" at n3.internal:1`)
	})
	onSite(t, "a replacement joins after the removal", func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		startAs(s, "n4")
		s.waitsFor("n3", "remove that member first")
		s.must(s.nodes["n1"].Remove(within(s.T, time.Minute), "n3"))
		s.ready("n3")
		s.grants("n3")
	})
}
