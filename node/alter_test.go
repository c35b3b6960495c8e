package node_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/node/internal/consensus"
	"example.com/tenure/node/internal/identity"
)

// Raft publishes a change only after the leader's sync. A promotion that saw the earlier
// configuration would add the removed node again.
func TestChangeSeesARemovalThatTimedOut(t *testing.T) {
	onSite(t, "the leader's sync outlasts the removal's deadline", func(s *site) {
		disks := s.simulateDisks()
		s.bootstrap(threeNodes...)
		disks["n1"].Slow(200 * time.Millisecond)
		err := s.nodes["n1"].Alter(within(s.T, 50*time.Millisecond), func(c raft.Configuration) (*consensus.Change, error) {
			removed, _ := identity.Find(c, "n3")
			return consensus.Remove(removed.ID), nil
		})
		if !errors.Is(err, context.DeadlineExceeded) {
			s.Fatalf("the removal returned %v, want a timeout", err)
		}
		s.must(s.nodes["n1"].Alter(within(s.T, time.Minute), func(c raft.Configuration) (*consensus.Change, error) {
			if len(c.Servers) != 2 {
				s.Errorf("the next change sees the members %v, want n1 and n2", identity.IDs(c))
			}
			return nil, nil
		}))
	})
}
