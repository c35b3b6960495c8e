package node_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/node"
)

// An entry commits after Raft has begun to shut down. In about a quarter of the
// runs Raft then drops its future, and synctest reports a goroutine that waits for it.
func TestCommitDuringShutdownLeaksNothing(t *testing.T) {
	onSite(t, "slow disk", func(s *site) {
		var delay atomic.Int64
		disk := tappedStorage{node.MemoryStorage(), func(*raft.Log) { time.Sleep(time.Duration(delay.Swap(0))) }}
		s.change = func(_ string, cfg *node.Config) { cfg.Storage = disk }
		s.list("n1")
		for range 40 {
			s.start("n1")
			s.grants("n1")
			delay.Store(int64(400 * time.Millisecond))
			if _, err := acquire(within(s.T, time.Millisecond), s.nodes["n1"], time.Now().String(), "o", "1", time.Minute, 0); err == nil {
				s.Fatal("the write was not delayed")
			}
			s.kill("n1")
		}
	})
}
