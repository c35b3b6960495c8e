package node_test

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/jepsen-lite/virtual"
	"example.com/tenure/node"
)

// simulateDisks gives every host a simulated disk. Deleting one from the map empties it.
func (s *site) simulateDisks() map[string]*virtual.Disk {
	disks := make(map[string]*virtual.Disk)
	s.change = func(host string, cfg *node.Config) {
		if disks[host] == nil {
			disks[host] = virtual.NewDisk(1, func(uint64) {}, func() {})
		}
		cfg.Dir = ""
		cfg.Storage = disks[host]
	}
	return disks
}

func (s *site) slowLinks(hosts []string, roundTrip time.Duration) {
	for _, from := range hosts {
		for _, to := range hosts {
			s.net.Slow(from, to, roundTrip/2, roundTrip/20)
		}
	}
}

func slowDisks(disks map[string]*virtual.Disk, sync time.Duration) {
	for _, disk := range disks {
		disk.Slow(sync)
	}
}

// settle writes for long enough that all nodes know the present delays.
func (s *site) settle() {
	s.Helper()
	for range 5 {
		s.grants("n2")
	}
	time.Sleep(3 * time.Second)
}

// failover kills the leader and returns how long the next grant takes.
func (s *site) failover() time.Duration {
	s.Helper()
	leader, _ := s.leader()
	survivor := "n3"
	if leader == survivor {
		survivor = "n2"
	}
	began := time.Now()
	s.hosts[leader].Die()
	_, err := acquire(within(s.T, 2*time.Minute), s.nodes[survivor], "failover", "probe", "1", time.Minute, 0)
	s.must(err)
	return time.Since(began)
}

func TestLeaderChangeOnSlowDisksKeepsLeases(t *testing.T) {
	for name, change := range map[string]func(*site){
		"kill":     func(s *site) { s.kill("n1") },
		"close":    func(s *site) { s.nodes["n1"].Close() },
		"transfer": func(s *site) { s.must(s.nodes["n1"].Transfer(within(s.T, time.Minute), "n3")) },
	} {
		onSite(t, name, func(s *site) {
			disks := s.simulateDisks()
			s.bootstrap(threeNodes...)
			gates := []context.Context{s.hold(s.nodes["n2"], "a"), s.hold(s.nodes["n3"], "b")}
			slowDisks(disks, 200*time.Millisecond)
			s.settle()
			change(s)
			time.Sleep(10 * time.Second)
			for _, gate := range gates {
				s.must(context.Cause(gate))
			}
		})
	}
}

func TestLeaderStaysWhenAllDisksSlowDown(t *testing.T) {
	onSite(t, "700ms", func(s *site) {
		disks := s.simulateDisks()
		s.bootstrap(threeNodes...)
		_, before := s.leader()
		slowDisks(disks, 700*time.Millisecond)
		s.settle()
		if id, term := s.leader(); term != before {
			s.Errorf("%q leads in term %d, want n1 in term %d", id, term, before)
		}
		s.cut("n1", "n2", "n3")
		time.Sleep(12 * node.DefaultElectionTimeout)
		if id, _ := s.leader(); id == "n1" {
			s.Error("a partitioned leader has not stepped down after the longest timeout")
		}
	})
}

func TestSlowClusterBootstrapsAndFailsOver(t *testing.T) {
	for _, c := range []struct{ sync, roundTrip time.Duration }{
		{sync: 700 * time.Millisecond},
		{roundTrip: 600 * time.Millisecond},
		{sync: 200 * time.Millisecond, roundTrip: 200 * time.Millisecond},
	} {
		onSite(t, fmt.Sprint(c.sync, "+", c.roundTrip), func(s *site) {
			disks := s.simulateDisks()
			s.list(threeNodes...)
			s.start(threeNodes...)
			slowDisks(disks, c.sync)
			s.slowLinks(threeNodes, c.roundTrip)
			for _, n := range s.nodes {
				s.must(n.WaitReady(within(s.T, 3*time.Minute)))
			}
			s.settle()
			s.failover()
		})
	}
}

func TestFastLeaderWaitsForSlowFollowers(t *testing.T) {
	onSite(t, "700ms", func(s *site) {
		disks := s.simulateDisks()
		s.bootstrap(threeNodes...)
		disks["n2"].Slow(700 * time.Millisecond)
		disks["n3"].Slow(700 * time.Millisecond)
		_, err := acquire(within(s.T, 2*time.Minute), s.nodes["n1"], "first", "probe", "1", time.Minute, 0)
		s.must(err)
		s.settle()
		_, before := s.leader()
		s.settle()
		if _, term := s.leader(); term != before {
			s.Errorf("the term rose from %d to %d", before, term)
		}
	})
}

func TestFailoverIsQuickAgain(t *testing.T) {
	onSite(t, "after slow disks and a partition", func(s *site) {
		disks := s.simulateDisks()
		s.bootstrap(threeNodes...)
		slowDisks(disks, 700*time.Millisecond)
		s.settle()
		slowDisks(disks, -700*time.Millisecond)
		s.settle()
		healN1 := s.cut("n1", "n2", "n3")
		healN2 := s.cut("n2", "n3")
		time.Sleep(time.Minute)
		for id, n := range s.nodes {
			if got := n.ElectionTimeout(); got != node.DefaultElectionTimeout {
				s.Errorf("the election timeout of %s is %v during the partition", id, got)
			}
		}
		healN1()
		healN2()
		s.settle()
		if took := s.failover(); took >= node.DefaultElectionTimeout {
			s.Errorf("the failover took %v", took)
		}
	})
}

// The listed nodes lose their data while the only other member has long timeouts.
func TestSlowSurvivorPreventsSecondBootstrap(t *testing.T) {
	onSite(t, "1.5s", func(s *site) {
		disks := s.simulateDisks()
		s.bootstrap("n1", "n2")
		s.start("n3")
		s.ready("n3")
		for range 3 {
			slowDisks(disks, 500*time.Millisecond)
			s.settle()
		}
		for _, id := range []string{"n1", "n2"} {
			s.hosts[id].Die()
			delete(disks, id)
		}
		s.start("n1", "n2")
		time.Sleep(10 * time.Second)
		if id := s.nodes["n1"].Status().ClusterID; id != "" && id != s.nodes["n3"].Status().ClusterID {
			s.Error("the empty nodes bootstrapped a second cluster")
		}
	})
}

// The delay lets an operator tell a lost peer from a starved process.
func TestLogOfAnUnreachablePeerHasTheSchedulerDelay(t *testing.T) {
	onSite(t, "three nodes", func(s *site) {
		var logged lockedBuffer
		s.change = func(_ string, cfg *node.Config) {
			cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: &logged})
		}
		s.bootstrap("n1", "n2", "n3")
		s.kill("n3")
		time.Sleep(10 * time.Second)
		if want := regexp.MustCompile(`n3 has been unreachable for \S+ scheduler_delay=`); !want.MatchString(logged.String()) {
			s.Errorf("the log lacks %q:\n%s", want, logged.String())
		}
	})
}

func TestLogNamesSlowDisk(t *testing.T) {
	onSite(t, "one node", func(s *site) {
		var mu sync.Mutex
		var log strings.Builder
		disks := s.simulateDisks()
		simulate := s.change
		s.change = func(host string, cfg *node.Config) {
			simulate(host, cfg)
			cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: &log, Mutex: &mu})
		}
		s.bootstrap("n2")
		for _, step := range []struct {
			slower time.Duration
			want   string
		}{
			{100 * time.Millisecond, `slowest_node=n2 disk_sync=100ms round_trip=0s election_timeout=601ms disk="virtual disk"`},
			{600 * time.Millisecond, "recommended=2.1s"},
			{-700 * time.Millisecond, "back at its configured value"},
		} {
			slowDisks(disks, step.slower)
			s.settle()
			mu.Lock()
			if count := strings.Count(log.String(), step.want); count != 1 {
				s.Errorf("the log has %q %d times:\n%s", step.want, count, &log)
			}
			mu.Unlock()
		}
	})
}
