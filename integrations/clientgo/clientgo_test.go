package clientgo_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"

	"example.com/tenure"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/integrations/clientgo"
)

// cluster is a store in memory that reads as a node does.
type cluster struct{ *holdertest.Store }

func (c cluster) Get(ctx context.Context, key string) (tenure.View, error) {
	if _, err := c.List(ctx, tenure.Listing{Limit: 1}); err != nil {
		return tenure.View{}, err
	}
	return c.Store.Get(key), nil
}

// terms are who leads, told by the electors themselves. They release a lock that is
// cancelled without waiting for what OnStartedLeading runs, so whoever cancels
// clears leading first.
type terms struct {
	*testing.T
	mu      sync.Mutex
	leading string
	began   chan string
}

func (r *terms) elect(ctx context.Context, c clientgo.Cluster, identity string, onCancel bool) {
	leaderelection.RunOrDie(ctx, leaderelection.LeaderElectionConfig{
		Lock:          clientgo.VirtualLock(c, identity),
		LeaseDuration: 3 * time.Second, RenewDeadline: 2 * time.Second, RetryPeriod: 200 * time.Millisecond,
		ReleaseOnCancel: onCancel,
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: func(ctx context.Context) {
				r.mu.Lock()
				if r.leading != "" {
					r.Errorf("%s leads beside %s", identity, r.leading)
				}
				r.leading = identity
				r.mu.Unlock()
				r.began <- identity
				<-ctx.Done()
			},
			OnStoppedLeading: func() {},
		},
	})
}

// One elector leads at a time: the next one after a release at once, after a
// silence when the lease has ended, and after an outage nobody until it is over.
func TestLeaderElection(t *testing.T) { synctest.Test(t, leaderElection) }

func leaderElection(t *testing.T) {
	c := cluster{holdertest.NewStore(nil)}
	r := &terms{T: t, began: make(chan string, 10)}
	var all sync.WaitGroup
	defer all.Wait()
	stop := make(map[string]context.CancelFunc)
	start := func(identity string, onCancel bool) {
		ctx, cancel := context.WithCancel(t.Context())
		stop[identity] = cancel
		t.Cleanup(cancel)
		all.Go(func() { r.elect(ctx, c, identity, onCancel) })
	}
	for i := range 3 {
		start(fmt.Sprint("pod-", i), i%2 == 0)
	}
	for range 3 {
		leader := <-r.began
		if v := c.Store.Get("leader"); v.Record.Owner[:len(leader)] != leader {
			t.Errorf("%s leads, and the key is %+v", leader, v)
		}
		r.resign(stop[leader])
	}
	c.SetReachable(false)
	start("pod-3", true)
	select {
	case leader := <-r.began:
		t.Errorf("%s leads without a store", leader)
	case <-time.After(time.Second):
	}
	c.SetReachable(true)
	r.resign(stop[<-r.began])
}

func (r *terms) resign(cancel context.CancelFunc) {
	r.mu.Lock()
	r.leading = ""
	r.mu.Unlock()
	cancel()
}

// A restarted process is another elector, also under its old identity.
func TestIdentityIsNoProof(t *testing.T) {
	c := cluster{holdertest.NewStore(nil)}
	record := func(l *clientgo.Lock) error {
		ler, _, err := l.Get(t.Context())
		if err != nil {
			return err
		}
		if ler.HolderIdentity == "pod" {
			return errors.New("it believes that it leads")
		}
		return nil
	}
	before, after := clientgo.New(c, "leader", "pod"), clientgo.New(c, "leader", "pod")
	ler := leaderRecord("pod")
	if err := before.Create(t.Context(), ler); err != nil {
		t.Fatal(err)
	}
	if err := record(after); err != nil {
		t.Error(err)
	}
	if err := after.Update(t.Context(), ler); !errors.Is(err, tenure.ErrHeld) {
		t.Errorf("got %v", err)
	}
	if err := before.Update(t.Context(), leaderRecord("")); err != nil {
		t.Error(err)
	}
	if err := after.Update(t.Context(), ler); err != nil {
		t.Error(err)
	}
	if err := before.Update(t.Context(), ler); !errors.Is(err, tenure.ErrHeld) {
		t.Errorf("got %v", err)
	}
}

func leaderRecord(identity string) resourcelock.LeaderElectionRecord {
	return resourcelock.LeaderElectionRecord{HolderIdentity: identity, LeaseDurationSeconds: 10}
}
