package gocron_test

import (
	"context"
	"testing"
	"time"

	tenuregocron "example.com/tenure/integrations/gocron"
	"example.com/tenure/internal/testdata/ways"
)

func TestOneOwner(t *testing.T) {
	ways.InVirtualTime(t, "gocron", map[string]ways.Contender{
		"gocron's locker": func(ctx context.Context, c *ways.Candidate) error {
			job, err := tenuregocron.NewLocker(c.Locks, 2*time.Second).Lock(ctx, c.Key)
			if err != nil {
				return err
			}
			defer job.Unlock(ctx)
			return c.OwnWhileLocked(ctx)
		},
		"gocron's elector": func(ctx context.Context, c *ways.Candidate) error {
			elector := tenuregocron.NewElector(c.Locks, c.Key)
			defer elector.Close()
			return c.OwnByRequests(ctx, elector.IsLeader)
		},
	})
}
