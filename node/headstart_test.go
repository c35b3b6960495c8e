package node_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/node"
)

// waitFor queues for a key, and sends the time of the grant.
func (s *site) waitFor(store tenure.Store, key string) <-chan time.Time {
	granted := make(chan time.Time, 1)
	go func() {
		if _, err := acquire(s.Context(), store, key, "waiter", "1", time.Minute, time.Minute); err == nil {
			granted <- time.Now()
		}
	}()
	return granted
}

func TestHoldersGetAHeadStartAfterAnOutage(t *testing.T) {
	const outage = holder.DefaultTTL + 2*time.Second
	for name, interrupt := range map[string]func(s *site){
		"partition": func(s *site) {
			heal := s.block("n1-n2 n1-n3 n2-n3")
			time.Sleep(outage)
			heal()
		},
		"restart of a majority": func(s *site) {
			s.kill("n1", "n2")
			time.Sleep(outage)
			s.start("n1", "n2")
		},
		"two leaders in quick succession": func(s *site) {
			heal := s.block("n1-n2 n1-n3 n2-n3")
			time.Sleep(outage)
			heal()
			s.ready(threeNodes...)
			s.must(s.nodes["n3"].Transfer(within(s.T, time.Minute), ""))
		},
	} {
		onSite(t, name, func(s *site) {
			s.bootstrap(threeNodes...)
			n := s.nodes["n3"]
			slow, err := acquire(s.Context(), n, "slow", "holder", "1", holder.DefaultTTL, 0)
			s.must(err)
			_, err = acquire(s.Context(), n, "dead", "holder", "1", holder.DefaultTTL, 0)
			s.must(err)
			s.waitFor(n, "slow")
			granted := s.waitFor(n, "dead")
			time.Sleep(time.Second)

			interrupt(s)
			s.grants("n3")
			resumed := time.Now()
			time.Sleep(time.Second)
			if _, err := renew(s.Context(), n, "slow", "holder", slow.Record.Epoch, holder.DefaultTTL); err != nil {
				s.Errorf("a renewal 1 s after the outage: %v", err)
			}
			if took := (<-granted).Sub(resumed); took > 2500*time.Millisecond {
				s.Errorf("a dead holder's key was granted %v after the outage", took)
			}
		})
	}
}

// The holders pause between attempts, and their client has to find the new leader.
func TestHoldersResumeWithinTheirHeadStart(t *testing.T) {
	for _, ttl := range []time.Duration{holder.DefaultTTL, 30 * time.Second} {
		onSite(t, ttl.String(), func(s *site) {
			s.bootstrap(threeNodes...)
			var granted []<-chan time.Time
			for i := range 10 {
				h, err := holder.New(holder.Config{Store: s.client(threeNodes...), Replica: "holder", TTL: ttl, Clock: tenure.MonotonicClock()})
				s.must(err)
				s.Cleanup(func() { h.Close(within(s.T, time.Second)) })
				_, err = h.Acquire(s.Context(), fmt.Sprint("k", i))
				s.must(err)
				granted = append(granted, s.waitFor(s.nodes["n3"], fmt.Sprint("k", i)))
				time.Sleep(ttl / 30)
			}
			s.kill("n1", "n2")
			time.Sleep(ttl + 2*time.Second)
			s.start("n2")
			s.grants("n3")
			time.Sleep(7 * time.Second)
			for i, waiter := range granted {
				if len(waiter) > 0 {
					s.Errorf("a waiter took k%d from its holder", i)
				}
			}
		})
	}
}

func TestOrdinaryFailoverGivesNoHeadStart(t *testing.T) {
	for name, failOver := range map[string]func(s *site){
		"no failover": func(*site) {},
		"crash":       func(s *site) { s.kill("n1") },
		"partition":   func(s *site) { s.block("n1-n2 n1-n3") },
		"transfer":    func(s *site) { s.must(s.nodes["n1"].Transfer(within(s.T, time.Minute), "n2")) },
	} {
		onSite(t, name, func(s *site) {
			s.bootstrap(threeNodes...)
			_, err := acquire(s.Context(), s.nodes["n3"], "k", "dead", "1", 5*time.Second, 0)
			s.must(err)
			time.Sleep(6 * time.Second) // without a commit
			failOver(s)
			_, err = acquire(within(s.T, time.Minute), s.nodes["n3"], "k", "next", "1", time.Minute, 0)
			s.must(err)
		})
	}
}

func TestSlowElectionGivesNoHeadStart(t *testing.T) {
	onSite(t, "election timeout of 3 s", func(s *site) {
		s.change = func(_ string, cfg *node.Config) { cfg.ElectionTimeout = 3 * time.Second }
		s.bootstrap(threeNodes...)
		_, err := acquire(s.Context(), s.nodes["n3"], "k", "dead", "1", 2*time.Second, 0)
		s.must(err)
		time.Sleep(3 * time.Second)
		heal := s.block("n1-n2 n1-n3 n2-n3")
		time.Sleep(4 * time.Second)
		heal()
		_, err = acquire(within(s.T, time.Minute), s.nodes["n3"], "k", "next", "1", time.Minute, 0)
		s.must(err)
	})
}

// The outage ends at each phase of the leader's timer.
func TestHeadStartIsReportedAsRemainingTime(t *testing.T) {
	for phase := range time.Duration(5) {
		checkReportedHeadStart(t, 5*time.Second+phase*50*time.Millisecond)
	}
}

func checkReportedHeadStart(t *testing.T, outage time.Duration) {
	onSite(t, fmt.Sprint("a sole voter's disk hangs for ", outage), func(s *site) {
		hang := make(chan time.Duration, 1)
		s.change = func(_ string, cfg *node.Config) {
			cfg.Storage = tappedStorage{node.DiskStorage(cfg.Dir), func(*raft.Log) {
				select {
				case d := <-hang:
					time.Sleep(d)
				default:
				}
			}}
		}
		s.bootstrap("n1")
		n := s.nodes["n1"]
		_, err := acquire(s.Context(), n, "k", "holder", "1", 3*time.Second, 0)
		s.must(err)
		hang <- outage
		s.grants("n1")

		_, err = acquire(s.Context(), n, "k", "next", "1", time.Minute, 0)
		var held *tenure.HeldError
		if !errors.As(err, &held) || held.Remaining < time.Second {
			s.Fatalf("got %v, want the key held for the head start", err)
		}
		time.Sleep(held.Remaining)
		_, err = acquire(s.Context(), n, "k", "next", "2", time.Minute, 0)
		s.must(err)
	})
}
