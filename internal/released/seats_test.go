package released_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/embedded"
	"example.com/tenure/internal/released"
	"example.com/tenure/jepsen-lite/virtual"
	"example.com/tenure/node"
)

// seatsLargestTTL is the largest TTL of the recorded clusters. It is not the default.
const seatsLargestTTL = 20 * time.Second

var recordedSeeds = []string{"127.0.0.1:17661", "127.0.0.1:17662", "127.0.0.1:17663", "127.0.0.1:17664"}

// A seatedFleet is the data of a release's replicas with voter seats, and what they reported last.
type seatedFleet struct {
	*testing.T
	release   string
	dir       string
	network   *virtual.Net
	lease     lease
	ClusterID string `json:"cluster_id"`
}

// eachSeated runs test in virtual time on a copy of each release's recording with that name.
func eachSeated(t *testing.T, name string, test func(context.Context, *seatedFleet)) {
	eachSeatedSince(t, "0.6.0", name, test)
}

func eachSeatedSince(t *testing.T, version, name string, test func(context.Context, *seatedFleet)) {
	for _, release := range released.Since(version) {
		t.Run(release+"/"+name, func(t *testing.T) {
			dir := filepath.Join(released.Extract(t, release, "seats"), "seats", name)
			synctest.Test(t, func(t *testing.T) {
				t.Cleanup(func() { time.Sleep(time.Minute) }) // A dial of http.Transport can outlive its replica.
				f := &seatedFleet{T: t, release: release, dir: dir, network: virtual.NewNet(1)}
				readJSON(t, filepath.Join(dir, "status.json"), f)
				readJSON(t, filepath.Join(dir, "lease.json"), &f.lease)
				if f.ClusterID == "" || f.lease.Epoch == 0 {
					t.Fatalf("incomplete recording: cluster %q, lease %+v", f.ClusterID, f.lease)
				}
				ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
				defer cancel()
				test(ctx, f)
			})
		})
	}
}

func readJSON[T any](t *testing.T, path string, into *T) {
	t.Helper()
	text, err := os.ReadFile(path)
	check(t, err)
	check(t, json.Unmarshal(text, into))
}

func (f *seatedFleet) nodeDir(number int) string {
	return filepath.Join(f.dir, fmt.Sprint("r", number), fmt.Sprint("node-r", number))
}

// open starts the replicas with these numbers on their recorded directories.
func (f *seatedFleet) open(ctx context.Context, numbers ...int) (replicas []*embedded.Replica) {
	f.Helper()
	for _, number := range numbers {
		r, err := embedded.Open(ctx, embedded.Config{
			Voters: &embedded.Voters{Name: "notes", Seeds: recordedSeeds},
			Node: node.Config{
				ID: fmt.Sprint("r", number), Listen: recordedSeeds[number-1], Dir: f.nodeDir(number),
				LargestTTL: 10 * time.Second, Network: f.network.Host("127.0.0.1"),
			},
		})
		check(f.T, err)
		f.Cleanup(func() { r.Close() })
		replicas = append(replicas, r)
	}
	return replicas
}

// await repeats try until it succeeds.
func (f *seatedFleet) await(ctx context.Context, try func() error) {
	f.Helper()
	for err := try(); err != nil; err = try() {
		if ctx.Err() != nil {
			f.Fatal(err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// verify waits until the replicas are ready, and checks that each reads the recorded lease.
func (f *seatedFleet) verify(ctx context.Context, replicas []*embedded.Replica) {
	f.Helper()
	for _, r := range replicas {
		f.await(ctx, r.Ready)
		view, err := r.Cluster().Get(ctx, f.lease.Key)
		check(f.T, err)
		if view.Record.Epoch != f.lease.Epoch || view.Record.Owner != f.lease.Owner || view.Record.Held {
			f.Errorf("got %+v, want %+v", view.Record, f.lease)
		}
	}
}

// lineage is what a replica knows of its cluster in seats.json.
type lineage struct {
	ClusterID    string `json:"cluster_id"`
	Predecessors []string
}

func (f *seatedFleet) lineage(number int) (l lineage) {
	readJSON(f.T, filepath.Join(f.nodeDir(number), "seats.json"), &l)
	return l
}

func TestSeatedVotersResumeAndSpareTakesSeat(t *testing.T) {
	eachSeated(t, "first", func(ctx context.Context, f *seatedFleet) {
		f.verify(ctx, f.open(ctx, 1, 2, 4))
		f.await(ctx, func() error {
			response, err := httpClient(f.network).Get("http://127.0.0.1:17664/v1/status")
			if err != nil {
				return err
			}
			defer response.Body.Close()
			var status recording
			check(f.T, json.NewDecoder(response.Body).Decode(&status))
			if status.ClusterID != f.ClusterID || !slices.ContainsFunc(status.Members, func(m member) bool { return m.ID == "r4" && m.Voter }) {
				return fmt.Errorf("the spare does not vote in cluster %s: %+v", f.ClusterID, status)
			}
			return nil
		})
	})
}

// Virtual time is long before the recording, so only the spare's directory can raise the epochs.
func TestSpareRemembersItsCluster(t *testing.T) {
	eachSeated(t, "first", func(ctx context.Context, f *seatedFleet) {
		spare := f.open(ctx, 4)[0]
		time.Sleep(5 * time.Second)
		if err := spare.Init(ctx); err == nil {
			f.Fatal("the spare created a second cluster")
		}
		recovered := time.Now()
		check(f.T, spare.Recover(ctx))
		var grant tenure.Result
		f.await(ctx, func() error {
			ask := tenure.Ask{Key: f.lease.Key, RequestID: "new", TTL: time.Second}
			grant = spare.Cluster().Acquire(ctx, tenure.AcquireRequest{Owner: "new/1", Asks: []tenure.Ask{ask}})[0]
			return grant.Err
		})
		if waited := time.Since(recovered); waited < seatsLargestTTL {
			f.Errorf("the first grant came after %v, want at least %v", waited, seatsLargestTTL)
		}
		if grant.Grant.Record.Epoch <= f.lease.Epoch {
			f.Errorf("epoch %d after epoch %d", grant.Grant.Record.Epoch, f.lease.Epoch)
		}
		if got := f.lineage(4).Predecessors; !slices.Equal(got, []string{f.ClusterID}) {
			f.Errorf("predecessors %q, want %q", got, f.ClusterID)
		}
	})
}

// r2 has missed the recovery, so its directory still belongs to the first cluster.
func TestRecoveredClusterResumesAndSupersedesOldVoter(t *testing.T) {
	eachSeated(t, "recovered", func(ctx context.Context, f *seatedFleet) {
		old := f.lineage(2).ClusterID
		f.verify(ctx, f.open(ctx, 1, 3, 4))
		f.verify(ctx, f.open(ctx, 2))
		for number := 1; number <= 4; number++ {
			if got := f.lineage(number); got.ClusterID != f.ClusterID || !slices.Equal(got.Predecessors, []string{old}) {
				f.Errorf("r%d has %+v, want cluster %s after %s", number, got, f.ClusterID, old)
			}
		}
		for number := 1; number <= 3; number++ {
			_, err := os.Stat(filepath.Join(f.nodeDir(number), "superseded-1", "votes.db"))
			check(f.T, err)
		}
		check(f.T, durable.New(durable.Dir(filepath.Join(f.dir, "store"))).Verify(ctx, nil))
	})
}
