package fleet_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
)

type uninitializedCluster struct{ fleet.Cluster }

func (uninitializedCluster) Acquire(_ context.Context, req tenure.AcquireRequest) []tenure.Result {
	return slices.Repeat([]tenure.Result{{Err: &tenure.UnavailableError{Reason: "not initialized"}}}, len(req.Asks))
}

func TestJoinTimeoutNamesTheCause(t *testing.T) {
	inWorld(t, 0, 0, asIs, func(w *world, _ []*replica) {
		ctx, cancel := context.WithTimeout(w.Context(), time.Second)
		defer cancel()
		r := &replica{world: w}
		_, err := fleet.Join(ctx, fleet.Config[*book]{
			Name: "books", Cluster: uninitializedCluster{w.store}, Replica: "r1", Addr: "r1:80", Transport: w,
			Open: r.openBook, Close: r.closeBook, Clock: tenure.MonotonicClock(),
		})
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "not initialized") {
			t.Errorf("got %v", err)
		}
	})
}

// slowReleases delays each release, and drops it if its context ends meanwhile.
type slowReleases struct{ fleet.Cluster }

func (c slowReleases) Release(ctx context.Context, req tenure.ReleaseRequest) []tenure.Result {
	time.Sleep(100 * time.Millisecond)
	if ctx.Err() != nil {
		return slices.Repeat([]tenure.Result{{Err: &tenure.UnavailableError{Err: ctx.Err()}}}, len(req.Endings))
	}
	return c.Cluster.Release(ctx, req)
}

// Drain replaces the member key. Close must not interrupt the release of the old one.
func TestCloseAfterDrainLeavesNoMember(t *testing.T) {
	inWorld(t, 1, 0, func(w *world) {
		w.change = func(c *fleet.Config[*book]) { c.Cluster = slowReleases{c.Cluster} }
	}, func(w *world, all []*replica) {
		w.must(all[0].drain())
		time.Sleep(50 * time.Millisecond)
		w.must(all[0].Close())
		s, err := fleet.ReadStatus(w.Context(), w.store, "books")
		if err != nil || len(s.Replicas) != 0 {
			t.Errorf("replicas %+v, error %v", s.Replicas, err)
		}
	})
}
