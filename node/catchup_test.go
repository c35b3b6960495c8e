package node_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/node"
)

// lagBehind starts three nodes on simulated disks, and returns with the lagger stopped after it has
// missed so many entries.
func (s *site) lagBehind(missed, keys int, tap func(passage) fate) (hangDisk func() (heal func())) {
	disks := s.simulateDisks()
	withDisk := s.change
	s.change = func(host string, cfg *node.Config) {
		withDisk(host, cfg)
		cfg.SnapshotThreshold = 128
		cfg.Network = tappedNetwork{cfg.Network, host, tap}
	}
	s.bootstrap(threeNodes...)
	s.kill(lagger)
	time.Sleep(time.Second) // The request that waits for the lagger must be empty.
	for range missed {
		s.must(s.acquireMany("n1", keys, time.Second))
	}
	time.Sleep(2 * time.Second) // Raft takes its snapshot.
	return disks[lagger].Hang
}

// hangUnder returns once the lagger's disk has begun to hang under a message of the given kind.
func (s *site) hangUnder(kind messageKind, keys int) (heal func()) {
	var armed atomic.Bool
	var hangDisk func() (heal func())
	hung := make(chan func(), 1)
	missed := map[messageKind]int{entriesMessage: 30, snapshotMessage: missedForSnapshot}[kind]
	hangDisk = s.lagBehind(missed, keys, func(p passage) fate {
		if p == (passage{"n1", lagger, kind, beforeRequest}) && armed.CompareAndSwap(true, false) {
			hung <- hangDisk()
		}
		return delivered
	})
	armed.Store(true)
	s.start(lagger)
	select {
	case heal = <-hung:
	case <-time.After(10 * time.Second):
		s.Fatalf("inconclusive: the leader has sent no %s", kind)
	}
	return heal
}

func TestFollowerCatchesUpAfterItsDiskHung(t *testing.T) {
	for _, kind := range []messageKind{entriesMessage, snapshotMessage} {
		for _, c := range []struct {
			keys  int
			lasts time.Duration
		}{{1, 1500 * time.Millisecond}, {1, 57 * time.Second}, {1, 62 * time.Second}, {100, 4300 * time.Millisecond}, {100, 65 * time.Second}} {
			onSite(t, fmt.Sprintf("%s with %d keys for %v", kind, c.keys, c.lasts), func(s *site) {
				heal := s.hangUnder(kind, c.keys)
				time.Sleep(c.lasts)
				s.grants("n1")
				want := s.nodes["n1"].Status().AppliedIndex
				heal()
				time.Sleep(time.Second)
				if got := s.nodes[lagger].Status().AppliedIndex; got < want {
					s.Errorf("1 s after its disk has recovered, the follower is at entry %d of %d", got, want)
				}
			})
		}
	}
}

// The leader waits for a hung follower inside Raft's replication, which a transfer and a shutdown use too.
func TestHungFollowerDelaysNoTransferOrShutdown(t *testing.T) {
	for _, kind := range []messageKind{entriesMessage, snapshotMessage} {
		for name, leave := range map[string]func(*site) error{
			"transfer": func(s *site) error { return s.nodes["n1"].Transfer(within(s.T, time.Minute), "") },
			"shutdown": func(s *site) error { return s.nodes["n1"].Close() },
		} {
			onSite(t, fmt.Sprint(name, " under ", kind), func(s *site) {
				heal := s.hangUnder(kind, 1)
				defer heal()
				time.Sleep(20 * time.Second)
				if s.nodes["n1"].Transfer(within(s.T, 3*time.Second), lagger) == nil {
					s.Error("a transfer to the hung follower has succeeded")
				}
				began := time.Now()
				s.must(leave(s))
				if took := time.Since(began); took > time.Second {
					s.Errorf("it took %v", took)
				}
				heal()
				s.grants("n2")
			})
		}
	}
}

// Raft's pauses of up to 10 s limit the traffic to a follower that responds but takes nothing.
func TestFailingFollowerIsRetriedRarely(t *testing.T) {
	for _, c := range []struct {
		kind   messageKind
		missed int
		effect faultEffect
		before int64 // the requests of 0.12.0
	}{
		{entriesMessage, 30, loss, 20},
		{entriesMessage, 30, reset, 88},
		{snapshotMessage, missedForSnapshot, loss, 17},
		{snapshotMessage, missedForSnapshot, reset, 22},
	} {
		onSite(t, fmt.Sprint(c.effect, " of ", c.kind), func(s *site) {
			var armed atomic.Bool
			var requests atomic.Int64
			s.lagBehind(c.missed, 20, func(p passage) fate {
				if p != (passage{"n1", lagger, c.kind, beforeRequest}) || !armed.Load() {
					return delivered
				}
				requests.Add(1)
				return s.lose(p, c.effect)
			})
			armed.Store(true)
			s.start(lagger)
			time.Sleep(2 * time.Minute)
			if got := requests.Load(); got == 0 || got > 2*c.before {
				s.Errorf("the leader has sent %d requests in two minutes, want 1 to %d", got, 2*c.before)
			}
		})
	}
}

// The follower restarts with a log that begins behind its snapshot, and the leader repeats those entries.
func TestRestartedFollowerContinuesBehindItsSnapshot(t *testing.T) {
	onSite(t, "the response to the first entries is lost", func(s *site) {
		var armed atomic.Bool
		s.lagBehind(missedForSnapshot, 1, func(p passage) fate {
			if p == (passage{"n1", lagger, snapshotMessage, beforeResponse}) {
				armed.Store(true)
			}
			if armed.Load() && p == (passage{"n1", lagger, entriesMessage, beforeResponse}) {
				return dropped
			}
			return delivered
		})
		s.grants("n1")
		s.start(lagger)
		time.Sleep(500 * time.Millisecond)
		if !armed.Load() {
			s.Fatal("inconclusive: the follower has received no snapshot")
		}
		s.kill(lagger, "n2")
		armed.Store(false)
		s.start(lagger)
		s.grants("n1")
	})
}

// The follower waits 5 s for a snapshot's data, and the leader must not give up earlier.
func TestPausedSnapshotIsNotRepeated(t *testing.T) {
	onSite(t, "the data pauses for 4 s", func(s *site) {
		var sent, paused atomic.Int64
		s.lagBehind(missedForSnapshot, 100, func(p passage) fate {
			switch p {
			case passage{"n1", lagger, snapshotMessage, beforeRequest}:
				sent.Add(1)
			case passage{"n1", lagger, snapshotMessage, withinRequest}:
				paused.Add(1)
				time.Sleep(4 * time.Second)
			}
			return delivered
		})
		s.start(lagger)
		s.ready(lagger)
		if sent.Load() != 1 || paused.Load() != 1 {
			s.Errorf("the snapshot was sent %d times and paused %d times, want once each", sent.Load(), paused.Load())
		}
	})
}

// A follower that is slower than the majority always has a request in flight while the leader is busy.
func TestBusyFollowerSurvivesRepeatedLosses(t *testing.T) {
	onSite(t, "two large requests are lost", func(s *site) {
		var armed atomic.Bool
		s.lagBehind(0, 0, func(p passage) fate {
			if p == (passage{"n1", lagger, entriesMessage, withinRequest}) && armed.CompareAndSwap(true, false) {
				return vanished
			}
			return delivered
		})
		s.slowLinks([]string{"n1", lagger}, 100*time.Millisecond)
		s.start(lagger)
		s.ready(lagger)
		keepBusy := func(d time.Duration) {
			for range d / (50 * time.Millisecond) {
				s.must(s.acquireMany("n1", 1, time.Second))
				time.Sleep(50 * time.Millisecond)
			}
		}
		for round := range 2 {
			armed.Store(true)
			for range 6 {
				s.must(s.acquireMany("n1", 4000, time.Second))
			}
			want := s.nodes["n1"].Status().AppliedIndex
			keepBusy(4 * time.Second)
			if got := s.nodes[lagger].Status().AppliedIndex; armed.Load() || got < want {
				s.Fatalf("round %d: lost: %v; the follower is at entry %d of %d after 4 s", round, !armed.Load(), got, want)
			}
		}
	})
}
