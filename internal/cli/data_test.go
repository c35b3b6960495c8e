package cli

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"testing"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/sqlitedb"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

// durable/integration runs these commands on every backend, with an on-demand fleet.
func TestDataOfAFleetWithAList(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, dir, addr := t.Context(), t.TempDir(), freeport.For(t)
	live, backup := filepath.Join(dir, "live"), filepath.Join(dir, "backup")
	data := func(code int, want string, args ...string) {
		t.Helper()
		var out bytes.Buffer
		err := exec(ctx, append([]string{"data"}, args...), nil, &out, &out, []string{addrVariable + "=" + addr, storeVariable + "=" + live})
		if exitCode(err) != code || !regexp.MustCompile(want).Match(out.Bytes()) {
			t.Fatalf("tenure data %q exited with %d, want %d and %q:\n%s", args, exitCode(err), code, want, &out)
		}
	}
	cluster, err := node.Open(ctx, node.Config{ID: "n1", Listen: addr, Storage: node.MemoryStorage(), Peers: []node.Peer{{ID: "n1", Addr: addr}}})
	check(err)
	defer cluster.Close()
	check(cluster.WaitReady(ctx))

	type book struct {
		log     *durable.Log
		lease   *holder.Lease
		records []string
	}
	store := durable.New(durable.Dir(live))
	f, err := fleet.Join(ctx, fleet.Config[*book]{
		Name: "books", Cluster: cluster, Replica: "r1", TTL: 2 * time.Second, Tenants: fleet.Fixed("ann", "bob"),
		Open: func(ctx context.Context, tenant string, lease *holder.Lease) (b *book, err error) {
			b = &book{lease: lease}
			b.log, err = store.Open(ctx, tenant, lease, durable.Options{Create: true, LocalReads: true, Apply: func(_ uint64, record []byte) error {
				b.records = append(b.records, string(record))
				return nil
			}})
			return b, err
		},
	})
	check(err)
	defer f.Close()
	add := func(tenant, record string) (found *book) {
		t.Helper()
		for deadline := time.Now().Add(testPatience); ; time.Sleep(10 * time.Millisecond) {
			err := f.Do(ctx, tenant, func(ctx context.Context, b *book) (err error) {
				found = b
				if !slices.Contains(b.records, record) {
					_, err = b.log.Append(ctx, []byte(record))
				}
				return err
			})
			if err == nil {
				return found
			} else if time.Now().After(deadline) {
				t.Fatal(err)
			}
		}
	}
	add("bob", "b")
	add("ann", "<a>")
	add("ann", "\xff")
	data(0, `copied 2 keys, \d+ bytes; 0 failed`, "copy", live, backup)
	data(0, `copied 2 keys, 0 bytes`, "copy", live, backup)
	data(1, `neither empty nor an unadopted copy`, "copy", backup, live)
	data(0, `\nann +\d+ +2 +2 +\d+\nbob +\d+ +1 `, "list")
	data(0, `exported ann`, "export", "ann", filepath.Join(dir, "ann"))
	data(2, `standard output`, "export", "ann", "-")
	data(2, `unresolved variable`, "copy", live, filepath.Join(dir, "${BACKUP}"))
	data(1, `exists`, "export", "ann", filepath.Join(dir, "ann"))
	if got, _ := os.ReadFile(filepath.Join(dir, "ann", "records.jsonl")); string(got) != `{"seq":1,"text":"<a>"}`+"\n"+`{"seq":2,"base64":"/w=="}`+"\n" {
		t.Errorf("exported %s", got)
	}

	old := add("ann", "mistake")
	id := fmt.Sprintf("%x", sha256.Sum256([]byte("ann")))
	check(os.WriteFile(filepath.Join(live, id[:2], id, fmt.Sprintf("log-%d-1", old.lease.Epoch())), nil, 0o600))
	data(1, `(?s)ann: .*damaged.*verified 1 keys.*1 failed`, "verify")
	data(1, `"key":"ann".*"error":`, "verify", "-o", "json")

	data(1, `--from: .*the key has no log`, "restore", "cy", "--from", backup, "--fleet", "books")
	data(2, `--up-to 3: must be from 1 to 2`, "restore", "ann", "--from", backup, "--up-to", "3", "--fleet", "books")
	data(1, `belongs to leases on "books/t/ann"`, "restore", "ann", "--from", backup, "--fleet", "mail")
	data(1, `is a copy`, "restore", "ann", "--from", live, "--up-to", "1", "--store", backup, "--fleet", "books")
	if view, err := cluster.Get(ctx, "books/t/ann"); err != nil || view.Record.Epoch != old.lease.Epoch() {
		t.Errorf("a refused restore took the lease: %+v, %v", view, err)
	}
	data(0, `restored ann up to record 2`, "restore", "ann", "--from", backup, "--fleet", "books")
	if old.lease.AssertHeld() == nil {
		t.Error("the former owner's gate is open after the restore")
	}
	if got := add("ann", "next").records; !slices.Equal(got, []string{"<a>", "\xff", "next"}) {
		t.Errorf("ann has %q", got)
	}
	data(0, `verified 2 keys`, "verify")

	if runtime.GOOS == "linux" || runtime.GOOS == "darwin" { // sqlitedb opens databases only there
		const sample = "../../durable/sqlitedb/testdata/sample.db"
		databases, err := sqlitedb.New(store, sqlitedb.Config{Dir: t.TempDir()})
		check(err)
		defer databases.Close()
		db, err := databases.Open(ctx, "db", add("bob", "b").lease, sqlitedb.Options{Import: sample})
		check(err)
		check(db.Close())
		data(0, `\(sqlite\)`, "export", "db", filepath.Join(dir, "out.db"))
		got, _ := os.ReadFile(filepath.Join(dir, "out.db"))
		if want, _ := os.ReadFile(sample); len(got) < 100 || !bytes.Equal(got[100:], want[100:]) { // after the header
			t.Error("the exported database differs")
		}
	}
}

func TestDataExpandsTheHomeDirectory(t *testing.T) {
	home := t.TempDir()
	t.Setenv("HOME", home)
	var out bytes.Buffer
	err := exec(t.Context(), []string{"data", "list", "--store=~/store"}, nil, &out, &out, nil)
	if want := filepath.Join(home, "store") + ": the store is empty"; !bytes.Contains(out.Bytes(), []byte(want)) {
		t.Errorf("got %v and %q, want %q", err, &out, want)
	}
}
