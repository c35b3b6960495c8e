package node_test

import (
	"fmt"
	"testing"
	"time"
)

// The writes meet each phase of the leader's repetitions of its commit index.
func TestIdleLeaderDelaysNoWrite(t *testing.T) {
	onSite(t, "three voters", func(s *site) {
		s.bootstrap(threeNodes...)
		for i := range 20 {
			time.Sleep(300*time.Millisecond + time.Duration(i)*7*time.Millisecond)
			began := time.Now()
			_, err := acquire(s.Context(), s.nodes["n1"], fmt.Sprint("k", i), "owner", "1", time.Minute, 0)
			s.must(err)
			if took := time.Since(began); took > 5*time.Millisecond { // a round trip takes less than 2 ms
				s.Errorf("write %d waited for %v", i, took)
			}
		}
	})
}
