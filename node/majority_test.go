package node_test

import (
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/node"
)

// interrupt injects a fault just before the first node stores a membership change
// that leaves the given number of voters. That node is the leader.
func (s *site) interrupt(voters int, fault func(leader string)) {
	var injected atomic.Bool
	s.change = func(host string, cfg *node.Config) {
		cfg.Storage = tappedStorage{node.DiskStorage(cfg.Dir), func(entry *raft.Log) {
			if entry.Type != raft.LogConfiguration || entry.Index == 1 {
				return
			}
			left := slices.DeleteFunc(raft.DecodeConfiguration(entry.Data).Servers, func(s raft.Server) bool { return s.Suffrage != raft.Voter })
			if len(left) == voters && !injected.Swap(true) {
				fault(host)
			}
		}}
	}
	s.Cleanup(func() {
		if !injected.Load() {
			s.Error("the fault was never injected")
		}
	})
}

func TestMajorityElectsAfterMissedChange(t *testing.T) {
	onSite(t, "one added and one removed", func(s *site) {
		s.bootstrap("n2", "n1", "n3")
		s.kill("n3")
		s.start("n4")
		s.ready("n4")
		s.must(s.nodes["n2"].Remove(within(s.T, time.Minute), "n1"))
		s.kill("n1", "n2")
		s.start("n3")
		s.grants("n4")
	})
	onSite(t, "three to five", func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		s.kill("n3")
		s.start("n4", "n5")
		s.ready("n4", "n5")
		time.Sleep(time.Second)
		s.kill("n1", "n2")
		s.start("n3")
		s.grants("n4")
	})
	onSite(t, "promotion of a wiped node", func(s *site) {
		s.interrupt(3, func(string) { s.cut("n1", "n2") })
		s.bootstrap("n1", "n2", "n3")
		s.kill("n3")
		delete(s.dirs, "n3")
		s.start("n3")
		s.ready("n3")
		s.kill("n1")
		s.grants("n3")
	})
}

func TestMajorityElectsAfterInterruptedRemoval(t *testing.T) {
	onSite(t, "leader of two", func(s *site) {
		heal := make(chan func(), 1)
		s.interrupt(1, func(string) { heal <- s.cut("n1", "n2") })
		s.bootstrap("n1", "n2")
		if s.nodes["n1"].Remove(within(s.T, 2*time.Second), "n1") == nil {
			s.Fatal("the removal was not interrupted")
		}
		s.kill("n1", "n2")
		(<-heal)()
		s.start("n1", "n2")
		s.grants("n2")
	})
	onSite(t, "leader reaches only the removed follower", func(s *site) {
		s.interrupt(3, func(leader string) { s.cut(leader, "n2", "n3") })
		s.bootstrap("n1", "n2", "n3", "n4")
		if s.nodes["n1"].Remove(within(s.T, 200*time.Millisecond), "n4") == nil {
			s.Fatal("the removal was not interrupted")
		}
		s.kill("n1")
		s.grants("n2")
	})
}

// Only n1 stores the promotion of n4. The next leader reaches only n4, and fails.
func TestMajorityElectsAfterInterruptedPromotion(t *testing.T) {
	onSite(t, "next leader fails too", func(s *site) {
		heal, elected := make(chan func(), 1), make(chan string, 1)
		var armed atomic.Bool
		s.interrupt(4, func(string) {
			heal <- s.cut("n1", "n2", "n3", "n4")
			armed.Store(true)
		})
		interrupt := s.change
		s.change = func(host string, cfg *node.Config) {
			interrupt(host, cfg)
			cfg.Storage = tappedStorage{cfg.Storage, func(entry *raft.Log) {
				if entry.Type == raft.LogNoop && host != "n4" && armed.Swap(false) {
					s.cut("n2", "n3")
					elected <- host
				}
			}}
		}
		s.bootstrap("n1", "n2", "n3")
		s.start("n4")
		next := <-elected
		time.Sleep(200 * time.Millisecond)
		s.kill("n1", next)
		(<-heal)()
		s.start("n1")
		s.grants("n1")
	})
}

func TestRemovedNodeStopsWithoutAnElection(t *testing.T) {
	onSite(t, "removed while down", func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		s.kill("n3")
		s.must(s.nodes["n1"].Remove(within(s.T, time.Minute), "n3"))
		term := s.nodes["n1"].Status().Term
		s.start("n3")
		if err := s.stopped("n3"); !errors.Is(err, node.ErrRemoved) {
			s.Errorf("n3 stopped with %v", err)
		}
		if now := s.nodes["n1"].Status().Term; now != term {
			s.Errorf("the term rose from %d to %d", term, now)
		}
	})
}
