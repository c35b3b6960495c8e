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
