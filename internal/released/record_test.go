package released_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/durable"
	"example.com/tenure/internal/clusterrecord"
	"example.com/tenure/internal/released"
	"example.com/tenure/internal/seats"
	"example.com/tenure/node"
)

// challenged returns the store of a release in which a replica without a leader has begun a challenge.
func (f *seatedFleet) challenged() *durable.Store {
	name := "challenged-store"
	if f.release == "a1d99891" { // In its first store, the replica was killed while it wrote the challenge.
		name += "-2"
	}
	return durable.New(durable.Dir(filepath.Join(f.dir, name)))
}

// A clusterRecord is the part of the store's record that every release must read.
type clusterRecord struct {
	lineage
	Challenge int
	Permits   bool
}

func (f *seatedFleet) record(ctx context.Context) (r clusterRecord) {
	text, err := clusterrecord.SlotOf(f.challenged()).Read(ctx)
	check(f.T, err)
	check(f.T, json.Unmarshal(text, &r))
	return r
}

// openAutomatic starts a replica with automatic recovery.
func (f *seatedFleet) openAutomatic(ctx context.Context, number int, dir string) *seats.Keeper {
	store := f.challenged()
	addr := recordedSeeds[number-1]
	k, err := seats.Open(ctx, seats.Config{
		Name: "notes", Seeds: recordedSeeds, StoredEpoch: store.HighestEpoch, Record: clusterrecord.SlotOf(store),
		AllUsePermits: func(context.Context, *client.Client) (bool, error) { return true, nil },
		Node: node.Config{
			ID: fmt.Sprint("r", number), Listen: addr, Advertise: addr, Dir: dir,
			Network: f.network.Host("127.0.0.1"), Logger: hclog.NewNullLogger(),
		},
	})
	check(f.T, err)
	f.Cleanup(func() { k.Close() })
	return k
}

func TestRecordedClusterRemovesAReleasesChallenge(t *testing.T) {
	eachSeatedSince(t, "0.7.0", "automatic", func(ctx context.Context, f *seatedFleet) {
		before := f.record(ctx)
		if before.ClusterID != f.ClusterID || before.Challenge == 0 || len(before.Predecessors) != 1 {
			f.Fatalf("the recording has %+v, want a challenge of the recovered cluster %s", before, f.ClusterID)
		}
		var last *seats.Keeper
		for _, number := range []int{1, 3, 4} {
			last = f.openAutomatic(ctx, number, f.nodeDir(number))
		}
		f.await(ctx, func() error {
			if f.record(ctx).Challenge > 0 {
				return errors.New("the challenge remains")
			}
			return last.Ready()
		})
		if after := f.record(ctx); after.ClusterID != before.ClusterID || !slices.Equal(after.Predecessors, before.Predecessors) {
			f.Errorf("the record has changed from %+v to %+v", before, after)
		}
		view, err := last.Client().Get(ctx, f.lease.Key)
		if err != nil || view.Record.Epoch != f.lease.Epoch {
			f.Errorf("got %+v, %v, want %+v", view.Record, err, f.lease)
		}
	})
}

// The holders of 0.7.0 have no permits, so the successor must wait for their leases. Later releases
// record that all holders have permits, which end during the challenge.
func TestNewReplicaRecoversFromAReleasesRecord(t *testing.T) {
	eachSeatedSince(t, "0.7.0", "automatic", func(ctx context.Context, f *seatedFleet) {
		permits := f.record(ctx).Permits
		if permits == (f.release == released.Commit("0.7.0")) {
			f.Fatalf("the record's permits is %t", permits)
		}
		fresh := f.openAutomatic(ctx, 2, f.TempDir())
		f.await(ctx, func() error {
			if !slices.Contains(f.record(ctx).Predecessors, f.ClusterID) {
				return errors.New("the record has no successor")
			}
			return nil
		})
		replaced := time.Now()
		f.await(ctx, func() error { return fresh.CheckRecord(ctx) }) // A service does this once it has bound the store.
		var grant tenure.Result
		f.await(ctx, func() error {
			ask := tenure.Ask{Key: f.lease.Key, RequestID: "new", TTL: seatsLargestTTL}
			grant = fresh.Client().Acquire(ctx, tenure.AcquireRequest{Owner: "new/1", Asks: []tenure.Ask{ask}})[0]
			return grant.Err
		})
		if waited := time.Since(replaced); permits != (waited < seatsLargestTTL-time.Second) || grant.Grant.Record.Epoch <= f.lease.Epoch {
			f.Errorf("epoch %d came after %v, and follows epoch %d", grant.Grant.Record.Epoch, waited, f.lease.Epoch)
		}
	})
}
