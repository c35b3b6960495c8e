package node_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/lock"
	"example.com/tenure/node"
)

// A keyUser acquires keys through a follower of a cluster in virtual time.
type keyUser struct {
	*node.Node
	t      *testing.T
	holder *holder.Holder
}

func withKeyUser(t *testing.T, maxKeys int, test func(*testing.T, keyUser)) {
	synctest.Test(t, func(t *testing.T) {
		c := newVirtualCluster(t, 3, func(cfg *node.Config) { cfg.MaxKeys = maxKeys })
		u := keyUser{Node: c.others(c.leader())[0], t: t}
		var err error
		u.holder, err = holder.New(holder.Config{Store: u.Node, Replica: "r", Clock: tenure.MonotonicClock()})
		u.must(err)
		defer u.holder.Close(t.Context())
		test(t, u)
	})
}

func (u keyUser) must(err error) {
	u.t.Helper()
	if err != nil {
		u.t.Fatal(err)
	}
}

func (u keyUser) hold(key string, options ...holder.Option) *holder.Lease {
	u.t.Helper()
	l, err := u.holder.Acquire(u.t.Context(), key, options...)
	u.must(err)
	return l
}

func (u keyUser) expect(floor string, records int) {
	u.t.Helper()
	time.Sleep(time.Second)
	if s := u.Status(); s.Floor != floor || s.Records != records {
		u.t.Errorf("the floor is %s with %d records, want %s with %d", s.Floor, s.Records, floor, records)
	}
}

func TestForgetAndLockSpareOtherData(t *testing.T) {
	withKeyUser(t, 0, func(t *testing.T, u keyUser) {
		ctx := t.Context()
		u.must(u.hold("bob").ReleaseForgotten(ctx))
		ann := u.hold("ann")
		u.must(ann.Release(ctx))
		u.expect(tenure.FloorStopped, 2)

		u.must(u.Configure(ctx, tenure.ClusterChange{StoresKnown: true}))
		_, unlock, err := lock.New(u.holder).Lock(ctx, "ann")
		u.must(err)
		unlock()
		u.expect(tenure.FloorMoving, 1)
		if l := u.hold("ann"); l.ForgottenAtEpoch() != 0 {
			t.Errorf("ann is forgotten up to epoch %d", l.ForgottenAtEpoch())
		}

		u.must(u.Configure(ctx, tenure.ClusterChange{StopFloor: true}))
		u.must(u.hold("bob").ReleaseForgotten(ctx))
		u.expect(tenure.FloorStopped, 2)
	})
}

func TestUnrecordedCannotBeForgotten(t *testing.T) {
	withKeyUser(t, 0, func(t *testing.T, u keyUser) {
		ctx, l := t.Context(), u.hold("ann", holder.Unrecorded)
		_, err := l.Forget(ctx)
		for i, err := range []error{
			err,
			l.ReleaseForgotten(ctx),
			u.Forget(ctx, tenure.ForgetRequest{Owner: l.Owner(), Tenures: []tenure.Tenure{{Key: "ann", Epoch: l.Epoch()}}})[0].Err,
			u.Release(ctx, tenure.ReleaseRequest{Owner: l.Owner(), Endings: []tenure.Ending{{Key: "ann", Epoch: l.Epoch()}}, Forget: true})[0].Err,
		} {
			if !errors.Is(err, tenure.ErrInvalid) {
				t.Errorf("forget %d: %v", i, err)
			}
		}
		u.expect(tenure.FloorStopped, 1)
		u.must(l.AssertHeld())
		u.must(l.Release(ctx))
		u.expect(tenure.FloorStopped, 0)
	})
}

func TestKeyQuota(t *testing.T) {
	withKeyUser(t, 3, func(t *testing.T, u keyUser) {
		ctx, held := t.Context(), u.hold("held")
		_, err := acquire(ctx, u, "expired", "dead", "1", time.Second, 0)
		u.must(err)
		batch := u.holder.AcquireMany(ctx, []string{"third", "fourth"})
		u.must(batch[0].Err)
		_, err = u.holder.AcquireWait(ctx, "fifth")
		if !errors.Is(batch[1].Err, tenure.ErrQuota) || !errors.Is(err, tenure.ErrQuota) {
			t.Errorf("above the quota: %v; with a wait: %v", batch[1].Err, err)
		}
		time.Sleep(holder.DefaultTTL)
		u.must(held.AssertHeld())
		u.hold("expired")
		u.hold("books/m/replica")
		u.expect(tenure.FloorStopped, 4)
	})
}
