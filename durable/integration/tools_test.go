package integration

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"os"
	osexec "os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
	"example.com/tenure/durable/s3store"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

// A place is a new store, and its location on the command line.
type place struct {
	location string
	backend  durable.Backend
}

func newPlace(t *testing.T, kind string) place {
	name := "s" + strings.ToLower(rand.Text())
	switch kind {
	case "postgres":
		url := setting(t, "DURABLE_POSTGRES")
		return place{url + "&schema=" + name, durable.PostgresIn(connect(t, url), name)}
	case "s3":
		return place{"s3://" + bucket + "/" + name + "?endpoint=" + setting(t, "DURABLE_S3"), s3store.New(s3Client(t), bucket, name)}
	}
	path := filepath.Join(setting(t, "DURABLE_DIR"), name)
	return place{path, durable.Dir(path)}
}

type book struct {
	log   *durable.Log
	state scenario.State
}

// A library is a fleet of two replicas, whose tenants soon fall asleep.
type library struct {
	replicas []*fleet.Fleet[*book]
	opens    atomic.Int32
	next     atomic.Uint32
}

func startLibrary(t *testing.T, cluster fleet.Cluster, backend durable.Backend, idle time.Duration) *library {
	l := new(library)
	for _, replica := range []string{"r1", "r2"} {
		store := durable.New(backend)
		must(t, store.Bind(t.Context(), cluster, "books"))
		f, err := fleet.Join(t.Context(), fleet.Config[*book]{
			Name: "books", Cluster: cluster, Replica: replica, TTL: 2 * time.Second, Tenants: fleet.OnDemand(fleet.Demand{Idle: idle}),
			Open: func(ctx context.Context, tenant string, lease *holder.Lease) (b *book, err error) {
				l.opens.Add(1)
				b = new(book)
				b.log, err = store.Open(ctx, tenant, lease, b.state.Options())
				return b, err
			},
			Close: func(b *book) error { return b.log.Close() },
		})
		must(t, err)
		l.replicas = append(l.replicas, f)
	}
	t.Cleanup(l.close)
	return l
}

func (l *library) close() {
	for _, f := range l.replicas {
		f.Close()
	}
}

// do tries the replicas in turn until work succeeds on the tenant's owner.
func (l *library) do(t *testing.T, tenant string, work func(context.Context, *book) error) {
	var err error
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(2 * time.Millisecond) {
		if err = l.replicas[l.next.Add(1)%2].Do(t.Context(), tenant, work); err == nil {
			return
		}
	}
	t.Errorf("%s is not served: %v", tenant, err)
}

// add appends a record unless it is there, and checkpoints after every fifth. It returns the state.
func (l *library) add(t *testing.T, tenant, record string) (state []string) {
	l.do(t, tenant, func(ctx context.Context, b *book) error {
		read := func(uint64) error { state = slices.Clone(b.state); return nil }
		if err := b.log.Read(ctx, read); err != nil || slices.Contains(state, record) {
			return err
		}
		seq, err := b.log.Append(ctx, []byte(record))
		state = append(state, record)
		if err == nil && seq%5 == 0 {
			err = b.log.Checkpoint(ctx, seq, scenario.State(state).Snapshot())
		}
		return err
	})
	return state
}

func stored(t *testing.T, backend durable.Backend, tenant string) []string {
	var state scenario.State
	_, err := durable.New(backend).Export(t.Context(), tenant, state.Options())
	must(t, err)
	return state
}

// The released program backs up a store under writes, checkpoints and takeovers, restores
// a tenant of the running fleet, and moves the fleet to another backend.
func TestDataCommands(t *testing.T) {
	setting(t, "DURABLE_DIR")
	program := filepath.Join(t.TempDir(), "tenure")
	if out, err := osexec.Command("go", "build", "-C", "../../internal/dist", "-buildvcs=false", "-ldflags=-s", "-o", program, ".").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	kinds := []string{"files", "postgres", "s3"}
	for i, kind := range kinds {
		next := kinds[(i+1)%len(kinds)]
		t.Run(kind+" to "+next, func(t *testing.T) {
			t.Parallel()
			testDataCommands(t, program, newPlace(t, kind), newPlace(t, next))
		})
	}
}

func testDataCommands(t *testing.T, program string, live, backup place) {
	addr := freeport.For(t)
	cluster, err := node.Open(t.Context(), node.Config{ID: "n1", Listen: addr, Storage: node.MemoryStorage(), Peers: []node.Peer{{ID: "n1", Addr: addr}}})
	must(t, err)
	t.Cleanup(func() { cluster.Close() })
	must(t, cluster.WaitReady(t.Context()))
	try := func(args ...string) (string, error) {
		cmd := osexec.CommandContext(t.Context(), program, append([]string{"data"}, args...)...)
		cmd.Env = []string{"TENURE_ADDR=" + addr, "TENURE_STORE=" + live.location,
			"AWS_ACCESS_KEY_ID=test-access", "AWS_SECRET_ACCESS_KEY=test-secret", "AWS_EC2_METADATA_DISABLED=true",
			"AWS_CONFIG_FILE=" + os.DevNull, "AWS_SHARED_CREDENTIALS_FILE=" + os.DevNull}
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	data := func(want string, args ...string) string {
		t.Helper()
		out, err := try(args...)
		if err != nil || !strings.Contains(out, want) {
			t.Fatalf("tenure data %q: %v; want %q in:\n%s", args, err, want, out)
		}
		return out
	}

	l := startLibrary(t, cluster, live.backend, 10*time.Millisecond)
	tenants := []string{"ann", "bob", "a/b c"}
	acknowledged := make([]atomic.Int32, len(tenants))
	var writers sync.WaitGroup
	var stopped atomic.Bool
	stop := func() { stopped.Store(true); writers.Wait() }
	defer stop()
	for i, tenant := range tenants {
		l.add(t, tenant, "0")
		writers.Go(func() {
			for n := int32(1); !stopped.Load() && !t.Failed(); n++ {
				l.add(t, tenant, fmt.Sprint(n))
				acknowledged[i].Store(n)
				if n%3 == 0 {
					time.Sleep(100 * time.Millisecond) // the next write starts a new tenure
				}
			}
		})
	}
	for copies := 0; (copies < 4 || l.opens.Load() < 15 || acknowledged[0].Load() < 15) && !t.Failed(); {
		var before []int
		for i := range tenants {
			before = append(before, int(acknowledged[i].Load()))
		}
		if out, err := try("copy", live.location, backup.location); err != nil && strings.Contains(out, "during each attempt") {
			continue // documented: checkpoints outran a read
		} else if err != nil {
			t.Fatalf("copy: %v\n%s", err, out)
		}
		copies++
		for i, tenant := range tenants {
			records := stored(t, backup.backend, tenant)
			for n, record := range records {
				if record != fmt.Sprint(n) || len(records) <= before[i] {
					t.Fatalf("%s: %d was acknowledged, and the copy has %q", tenant, before[i], records)
				}
			}
		}
	}
	stop()
	data("verified 3 keys", "verify", "--store", backup.location)
	l.close()

	// One tenant is restored while it is awake.
	l = startLibrary(t, cluster, live.backend, time.Hour)
	saved, bob := stored(t, backup.backend, "ann"), l.add(t, "bob", "kept")
	l.add(t, "ann", "mistake")
	data(fmt.Sprintf("restored ann up to record %d", len(saved)), "restore", "ann", "--from", backup.location)
	ann := l.add(t, "ann", "after")
	if !slices.Equal(ann, append(saved, "after")) || !slices.Equal(l.add(t, "bob", "kept"), bob) {
		t.Errorf("ann has %q after restoring %q", ann, saved)
	}

	var listed []string
	for lines := json.NewDecoder(strings.NewReader(data("", "list", "-o", "json"))); lines.More(); {
		var info durable.KeyInfo
		must(t, lines.Decode(&info))
		listed = append(listed, fmt.Sprint(info.Key, " ", info.Seq))
	}
	if len(listed) != 3 || !slices.Contains(listed, fmt.Sprint("ann ", len(ann))) {
		t.Errorf("listed %q", listed)
	}
	data(fmt.Sprintf(`"seq":%d,`, len(bob)), "show", "bob", "-o", "json")
	exported := filepath.Join(t.TempDir(), "ann")
	data("exported ann", "export", "ann", exported)
	if got := readExport(t, exported); !slices.Equal(got, ann) {
		t.Errorf("exported %q, want %q", got, ann)
	}

	must(t, live.backend.Put(t.Context(), scenario.ID("bob"), "log-1-0", nil))
	must(t, durable.New(live.backend).Sweep(t.Context()))
	if slices.Contains(scenario.Objects(t, live.backend, "bob"), "log-1-0") {
		t.Error("Sweep left an obsolete segment")
	}

	// The fleet changes its backend.
	if out, err := try("adopt", "--store", backup.location); err == nil || !strings.Contains(out, "running replicas") {
		t.Errorf("adopt while the fleet runs: %v\n%s", err, out)
	}
	l.close()
	data("copied 3 keys", "copy", live.location, backup.location)
	data("fleet books now uses", "adopt", "--store", backup.location)
	if durable.New(live.backend).Bind(t.Context(), cluster, "books") == nil {
		t.Error("the old store is still accepted")
	}
	l = startLibrary(t, cluster, backup.backend, time.Hour)
	if got := l.add(t, "ann", "moved"); !slices.Equal(got, append(ann, "moved")) {
		t.Errorf("ann has %q in the new store, want %q", got, ann)
	}
}

func readExport(t *testing.T, dir string) []string {
	snapshot, err := os.ReadFile(filepath.Join(dir, "snapshot"))
	must(t, err)
	file, err := os.Open(filepath.Join(dir, "records.jsonl"))
	must(t, err)
	defer file.Close()
	state := strings.Fields(string(snapshot))
	for lines := json.NewDecoder(file); ; {
		var record struct{ Text string }
		err := lines.Decode(&record)
		if err == io.EOF {
			return state
		}
		must(t, err)
		state = append(state, record.Text)
	}
}
