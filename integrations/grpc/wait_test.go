package tenuregrpc_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// A mortal is a replica's connection to the cluster. It renews nothing once the replica has died.
type mortal struct {
	fleet.Cluster
	dead atomic.Bool
}

func (m *mortal) Renew(ctx context.Context, req tenure.RenewRequest) []tenure.Result {
	if m.dead.Load() {
		<-ctx.Done()
	}
	return m.Cluster.Renew(ctx, req)
}

func TestCallsWaitForTheSuccessorOfADeadOwner(t *testing.T) {
	t.Parallel()
	s := newService(t)
	cluster := &mortal{Cluster: s.store}
	s.configure = func(c *fleet.Config[*holder.Lease]) {
		c.Patience = 0
		c.TTL = 0
		if c.Replica == "owner" {
			c.Cluster = cluster
		}
	}
	owner, entry := s.start()
	cluster.dead.Store(true)
	owner.server.Stop()
	var calls sync.WaitGroup
	for kind, call := range kinds {
		calls.Go(func() {
			_, err := call(s.as("ann"), entry.client)
			s.wantCode(kind, err, codes.OK)
		})
	}
	calls.Wait()
}

func TestCallsWithADeadlineFinishInADrain(t *testing.T) {
	t.Parallel()
	for _, leaving := range []string{"owner", "entry"} {
		t.Run(leaving, func(t *testing.T) {
			t.Parallel()
			s := newService(t)
			s.configure = func(c *fleet.Config[*holder.Lease]) { c.Patience = 0 }
			s.work = func(ctx context.Context, _ *holder.Lease) error {
				time.Sleep(fleet.DefaultPatience + 2*time.Second)
				return ctx.Err()
			}
			owner, entry := s.start()
			ctx, cancel := context.WithTimeout(s.as("ann"), time.Minute)
			defer cancel()
			var calls sync.WaitGroup
			for kind, call := range kinds {
				calls.Go(func() {
					_, err := call(ctx, entry.client)
					s.wantCode(kind, err, codes.OK)
				})
			}
			s.eventually(func() bool { return s.executed.Load() == int64(len(kinds)) })
			map[string]*replica{"owner": owner, "entry": entry}[leaving].shutdown()
			calls.Wait()
		})
	}
}
