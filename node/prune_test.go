package node_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"example.com/tenure"
)

// fillExpired creates records that expire.
func (u keyUser) fillExpired(prefix string, n int) {
	req := tenure.AcquireRequest{Owner: "dead"}
	for i := range n {
		req.Asks = append(req.Asks, tenure.Ask{Key: fmt.Sprint(prefix, i), RequestID: "1", TTL: tenure.MinTTL})
	}
	for _, r := range u.Acquire(u.t.Context(), req) {
		u.must(r.Err)
	}
	time.Sleep(time.Second)
}

func TestPrune(t *testing.T) {
	withKeyUser(t, 0, func(t *testing.T, u keyUser) {
		ctx, free := t.Context(), u.hold("job/free")
		u.must(free.Release(ctx))
		u.must(u.hold("job/forgotten").ReleaseForgotten(ctx))
		u.hold("job/held")
		u.fillExpired("job/", 2500)
		u.fillExpired("job/cordon/", 1)
		u.fillExpired("job/t/", 1)
		u.fillExpired("other", 1)
		prune := func(req tenure.PruneRequest, pruned, forgotten int) {
			t.Helper()
			req.Prefix = "job/"
			want := tenure.PruneResult{Pruned: pruned, Held: 1, Fleet: 2, Forgotten: forgotten}
			if got, err := u.Prune(ctx, req); err != nil || got != want {
				t.Fatalf("%+v: %+v, %v; want %+v", req, got, err, want)
			}
		}
		if _, err := u.Prune(ctx, tenure.PruneRequest{}); !errors.Is(err, tenure.ErrInvalid) {
			t.Errorf("without a prefix: %v", err)
		}
		prune(tenure.PruneRequest{DryRun: true}, 2501, 1)
		u.expect(tenure.FloorStopped, 2506)
		prune(tenure.PruneRequest{}, 2501, 1)
		u.expect(tenure.FloorPinned, 5)
		prune(tenure.PruneRequest{NoData: true}, 1, 0)
		if l := u.hold("job/free"); l.Epoch() <= free.Epoch() || !l.Live(free.Epoch()) {
			t.Errorf("epoch %d, forgotten up to %d, after epoch %d", l.Epoch(), l.ForgottenAtEpoch(), free.Epoch())
		}
		if err := u.Configure(ctx, tenure.ClusterChange{StoresKnown: true}); !errors.Is(err, tenure.ErrInvalid) {
			t.Errorf("moving a pinned floor: %v", err)
		}
	})
}
