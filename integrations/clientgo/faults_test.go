package clientgo

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"

	"example.com/tenure"
	"example.com/tenure/holder/holdertest"
)

// A link is one elector's faulty connection to the store.
type link struct {
	*holdertest.Store
	delay                           time.Duration // of responses to writes
	dropGet, dropRenew, dropRelease atomic.Bool
}

func (l *link) send(ctx context.Context, drop bool, call func() []tenure.Result) []tenure.Result {
	if !drop {
		results := call()
		select {
		case <-time.After(l.delay):
			return results
		case <-ctx.Done():
		}
	}
	<-ctx.Done()
	return []tenure.Result{{Err: &tenure.UnavailableError{MaybeApplied: true, Err: ctx.Err()}}}
}

func (l *link) Acquire(ctx context.Context, r tenure.AcquireRequest) []tenure.Result {
	return l.send(ctx, false, func() []tenure.Result { return l.Store.Acquire(ctx, r) })
}

func (l *link) Renew(ctx context.Context, r tenure.RenewRequest) []tenure.Result {
	return l.send(ctx, l.dropRenew.Load(), func() []tenure.Result { return l.Store.Renew(ctx, r) })
}

func (l *link) Release(ctx context.Context, r tenure.ReleaseRequest) []tenure.Result {
	return l.send(ctx, l.dropRelease.Load(), func() []tenure.Result { return l.Store.Release(ctx, r) })
}

func (l *link) Get(ctx context.Context, key string) (tenure.View, error) {
	if l.dropGet.Load() {
		<-ctx.Done()
		return tenure.View{}, ctx.Err()
	}
	v := l.Store.Get(key)
	if v.Record.Epoch == 0 {
		v.Record.Epoch = 1 << 36 // a real cluster's epochs do not start at 0
	}
	return v, nil
}

func virtualLock(c Cluster, identity string) *Lock {
	l := New(c, "leader", identity)
	l.clock = tenure.MonotonicClock()
	return l
}

var claim = resourcelock.LeaderElectionRecord{HolderIdentity: "a", LeaseDurationSeconds: 15}

// lead runs an elector with the default durations and returns the leader's context.
func lead(ctx context.Context, lock *Lock) context.Context {
	started := make(chan context.Context)
	go leaderelection.RunOrDie(ctx, leaderelection.LeaderElectionConfig{
		Lock: lock, ReleaseOnCancel: true,
		LeaseDuration: 15 * time.Second, RenewDeadline: 10 * time.Second, RetryPeriod: 2 * time.Second,
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: func(ctx context.Context) { started <- ctx },
			OnStoppedLeading: func() {},
		},
	})
	return <-started
}

func TestLeaderStopsBeforeTheKeyIsFree(t *testing.T) {
	for name, dropGet := range map[string]bool{"partition": true, "only renewals fail": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &link{Store: holdertest.NewStore(nil), delay: 500 * time.Millisecond}
				lock := virtualLock(c, "a")
				leading := lead(t.Context(), lock)
				c.dropRenew.Store(true)
				c.dropGet.Store(dropGet)
				for ; leading.Err() == nil; time.Sleep(10 * time.Millisecond) {
					if v := c.Store.Get("leader"); !v.Record.Held || v.Expired {
						t.Error("the key is free while the leader is still running")
						<-leading.Done()
					}
				}

				// The same lock leads again, and releases when it is cancelled.
				c.dropRenew.Store(false)
				c.dropGet.Store(false)
				ctx, cancel := context.WithCancel(t.Context())
				lead(ctx, lock)
				cancel()
				time.Sleep(2 * time.Second)
				if c.Store.Get("leader").Record.Held {
					t.Error("the key was not released on cancellation")
				}
			})
		})
	}
}

func TestUnreportedTenureIsReleased(t *testing.T) {
	for _, delay := range []time.Duration{1600 * time.Millisecond, time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			store := holdertest.NewStore(nil)
			if err := virtualLock(&link{Store: store, delay: delay}, "slow").Create(t.Context(), claim); err == nil {
				t.Errorf("a response after %v was accepted", delay)
			}
			if err := virtualLock(&link{Store: store}, "healthy").Update(t.Context(), claim); err != nil {
				t.Errorf("delay %v: %v", delay, err)
			}
		})
	}
}

func TestTenureIsNotReusedAfterALostRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &link{Store: holdertest.NewStore(nil)}
		lock := virtualLock(c, "a")
		if err := lock.Create(t.Context(), claim); err != nil {
			t.Fatal(err)
		}
		c.dropRelease.Store(true)
		if err := lock.Update(t.Context(), resourcelock.LeaderElectionRecord{}); !errors.Is(err, tenure.ErrUnavailable) {
			t.Fatalf("release: %v", err)
		}
		if err := lock.Update(t.Context(), claim); !errors.Is(err, tenure.ErrHeld) {
			t.Errorf("got %v, want ErrHeld while the release may still arrive", err)
		}
	})
}

func TestGetReportsIdentityAndTransitions(t *testing.T) {
	c := &link{Store: holdertest.NewStore(nil)}
	observer := virtualLock(c, "observer")
	if _, _, err := observer.Get(t.Context()); !apierrors.IsNotFound(err) {
		t.Errorf("new key: %v", err)
	}
	for i, identity := range []string{"pod", "zone/pod"} {
		lock := virtualLock(c, identity)
		if err := lock.Update(t.Context(), claim); err != nil {
			t.Fatal(err)
		}
		if r, _, err := observer.Get(t.Context()); err != nil || r.HolderIdentity != identity || r.LeaderTransitions != i {
			t.Errorf("%s leads: got %+v, %v", identity, r, err)
		}
		if err := lock.Update(t.Context(), resourcelock.LeaderElectionRecord{}); err != nil {
			t.Fatal(err)
		}
	}
}

func TestValidateTiming(t *testing.T) {
	for ms, valid := range map[[3]time.Duration]bool{
		{15000, 10000, 2000}: true,
		{2900, 2300, 200}:    false,
		{15000, 12000, 2000}: false,
		{15000, 10000, 0}:    false,
		{0, 0, 0}:            false,
	} {
		err := ValidateTiming(ms[0]*time.Millisecond, ms[1]*time.Millisecond, ms[2]*time.Millisecond)
		if errors.Is(err, tenure.ErrInvalid) == valid {
			t.Errorf("%d ms: %v", ms, err)
		}
	}
}
