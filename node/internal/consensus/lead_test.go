package consensus

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/node/internal/lifetime"
)

// bareRaft returns a Raft that has nothing but its lifetime.
func bareRaft() *Raft {
	rf := &Raft{}
	rf.life = lifetime.New(func(err error) { rf.life.Stop(err) })
	return rf
}

// A node stops once a leadership transfer has made it refuse entries for 10 s (hashicorp/raft#696).
// An accepted entry resets that time. Long gaps between refusals do not count, and neither do
// refusals for other reasons.
func TestTransferThatNeverEndsStopsTheNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rf := bareRaft()
		p := &proposer{owner: rf}
		refused := func() {
			if o := p.outcome(raft.ErrLeadershipTransferInProgress); o.Over || o.MaybeApplied || !errors.Is(o.Err, raft.ErrLeadershipTransferInProgress) {
				t.Errorf("a refused entry has the outcome %+v", o)
			}
		}
		for range 30 {
			p.outcome(raft.ErrEnqueueTimeout)
			time.Sleep(time.Second)
		}
		for range int(transferPatience / time.Second) {
			refused()
			time.Sleep(time.Second)
		}
		p.taken() // The transfer has ended.
		refused()
		time.Sleep(transferPause + time.Second) // No request arrives, and another transfer begins.
		for range 2 {
			refused()
			time.Sleep(transferPause - time.Second)
		}
		refused()
		p.taken()
		for range int(transferPatience/time.Second) + 1 {
			refused()
			if rf.life.Err() != nil {
				t.Fatalf("the node stopped too early: %v", rf.life.Err())
			}
			time.Sleep(time.Second)
		}
		refused()
		select {
		case <-rf.life.Done():
		default:
			t.Fatal("the node goes on")
		}
		if err := rf.life.Err(); !strings.Contains(err.Error(), "transfer of leadership") {
			t.Errorf("the node stopped with %v", err)
		}
	})
}

// The periods of refusal add up, even if requests are rare.
func TestTransferThatNeverEndsWhileFewAsk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rf := bareRaft()
		p := &proposer{owner: rf}
		const tries = int(transferPause/time.Second) - 1 // Each request is tried this often, once per second.
		for ask := range int(transferPatience/time.Second)/(tries-1) + 1 {
			if rf.life.Err() != nil {
				t.Fatalf("the node stopped at ask %d: %v", ask, rf.life.Err())
			}
			for range tries {
				p.outcome(raft.ErrLeadershipTransferInProgress)
				time.Sleep(time.Second)
			}
			time.Sleep(time.Minute)
		}
		if err := rf.life.Err(); err == nil || !strings.Contains(err.Error(), "transfer of leadership") {
			t.Errorf("the node stopped with %v", err)
		}
	})
}

// The log stays within its budget of bytes for entries of any size, and the threshold never exceeds
// the configured one.
func TestLogLimits(t *testing.T) {
	for _, c := range []struct {
		name                string
		entryBytes, records int
		most                uint64
		threshold, trailing uint64
	}{
		{"small entries", 100, 1000, 8192, 8192, 4096},
		{"large entries", 64 << 10, 1000, 8192, 256, 128},
		{"the largest", 128 << 10, 1000, 8192, minThreshold, minTrailingLogs},
		{"a large state", 64 << 10, 4 << 20, 8192, 1024, 512},
		{"a small threshold", 64 << 10, 1000, 20, 20, minTrailingLogs},
		{"no bytes", 0, 0, 8192, 8192, 4096},
	} {
		t.Run(c.name, func(t *testing.T) {
			threshold, trailing := logLimits(c.entryBytes, c.records, c.most)
			if threshold != c.threshold || trailing != c.trailing {
				t.Errorf("threshold %d, trailing %d, want %d, %d", threshold, trailing, c.threshold, c.trailing)
			}
		})
	}
}
