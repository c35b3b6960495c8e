package cli

import (
	"bytes"
	"context"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

// A record is pending work, and an empty record completes it.
func TestWakeAndRestoreFindAlarms(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, addr, live, backup := t.Context(), freeport.For(t), filepath.Join(t.TempDir(), "live"), filepath.Join(t.TempDir(), "backup")
	data := func(code int, want string, args ...string) {
		t.Helper()
		var out bytes.Buffer
		err := exec(ctx, append([]string{"data"}, args...), nil, &out, &out, []string{addrVariable + "=" + addr, storeVariable + "=" + live})
		if exitCode(err) != code || !strings.Contains(out.String(), want) {
			t.Fatalf("tenure data %q exited with %d, want %d and %q:\n%s", args, exitCode(err), code, want, &out)
		}
	}
	cluster, err := node.Open(ctx, node.Config{ID: "n1", Listen: addr, Storage: node.MemoryStorage(), Peers: []node.Peer{{ID: "n1", Addr: addr}}})
	check(err)
	defer cluster.Close()
	check(cluster.WaitReady(ctx))
	store := durable.New(durable.Dir(live))
	check(store.Bind(ctx, cluster, "jobs"))

	type job struct {
		log *durable.Log
		due time.Time
	}
	cfg := fleet.Config[*job]{
		Name: "jobs", Cluster: cluster, Replica: "r1", TTL: 3 * time.Second, Patience: testPatience, Tenants: fleet.OnDemand(fleet.Demand{}),
		Open: func(ctx context.Context, tenant string, lease *holder.Lease) (j *job, err error) {
			j = new(job)
			j.log, err = store.Open(ctx, tenant, lease, durable.Options{Create: true, Apply: func(_ uint64, record []byte) error {
				j.due = (time.Time{})
				if len(record) > 0 {
					j.due = time.Unix(1, 0)
				}
				return nil
			}})
			return j, err
		},
		Close: func(j *job) error { return j.log.Close() },
	}
	f, err := fleet.Join(ctx, cfg)
	check(err)
	check(f.Do(ctx, "ann", func(ctx context.Context, j *job) error { _, err := j.log.Append(ctx, []byte("work")); return err }))
	data(1, "no running on-demand replica has Config.Alarm", "wake")
	data(0, "copied 1 keys", "copy", live, backup)
	check(f.Close())

	ran := make(chan struct{}, 2)
	cfg.NextAlarm = func(ctx context.Context, j *job) (due time.Time, err error) {
		err = j.log.Read(ctx, func(uint64) error { due = j.due; return nil })
		return due, err
	}
	cfg.Alarm = func(ctx context.Context, j *job) (err error) {
		if _, err = j.log.Append(ctx, nil); err == nil {
			ran <- struct{}{}
		}
		return err
	}
	f, err = fleet.Join(ctx, cfg)
	check(err)
	defer f.Close()
	for _, args := range [][]string{{"wake"}, {"restore", "ann", "--from", backup}} {
		data(0, "", args...)
		select {
		case <-ran:
		case <-time.After(testPatience):
			t.Fatalf("the alarm did not run after %s", args[0])
		}
	}
}
