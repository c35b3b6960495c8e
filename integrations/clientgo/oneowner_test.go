package clientgo

import (
	"context"
	"testing"
	"time"

	"k8s.io/client-go/tools/leaderelection"

	"example.com/tenure/internal/testdata/ways"
)

func TestOneOwner(t *testing.T) {
	ways.InVirtualTime(t, "clientgo", map[string]ways.Contender{"client-go": elect})
}

// elect runs an elector on the replica's own client, with the durations of the README.
func elect(ctx context.Context, c *ways.Candidate) error {
	lock := New(c.Cluster, c.Key, c.Name)
	lock.clock = c.Clock
	elector, err := leaderelection.NewLeaderElector(leaderelection.LeaderElectionConfig{
		Lock: lock, LeaseDuration: 15 * time.Second, RenewDeadline: 10 * time.Second, RetryPeriod: 2 * time.Second,
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: func(leading context.Context) { _ = c.Own(leading, leading.Err) },
			OnStoppedLeading: func() {},
		},
	})
	if err != nil {
		return err
	}
	elector.Run(ctx)
	return nil
}
