package released_test

import (
	"context"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/durable"
	"example.com/tenure/internal/clusterrecord"
	"example.com/tenure/internal/storeuse"
)

// storeUser returns a user of the recorded store that belongs to a cluster.
func (f *seatedFleet) storeUser(cluster string) *storeuse.User {
	store := durable.New(durable.Dir(filepath.Join(f.dir, "store")))
	return &storeuse.User{Slot: clusterrecord.UseSlotOf(store), Fleet: "notes", Cluster: func() string { return cluster }, Log: hclog.NewNullLogger()}
}

func TestReleasesMarkIsChallenged(t *testing.T) {
	eachSeatedSince(t, "0.11.0", "first", func(ctx context.Context, f *seatedFleet) {
		began := time.Now()
		check(f.T, f.storeUser("another").Claim(ctx))
		if waited := time.Since(began); waited < storeuse.Wait {
			f.Errorf("the claim has waited for %v, want %v", waited, storeuse.Wait)
		}
	})
}

func TestReleasesMarkIsDefended(t *testing.T) {
	eachSeatedSince(t, "0.11.0", "first", func(ctx context.Context, f *seatedFleet) {
		go f.storeUser(f.ClusterID).Defend(ctx)
		if err := f.storeUser("another").Claim(ctx); !errors.Is(err, storeuse.ErrInUse) {
			f.Errorf("got %v, want %v", err, storeuse.ErrInUse)
		}
	})
}
