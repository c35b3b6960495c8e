package released_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/durable/sqlitedb"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/released"
	"example.com/tenure/jepsen-lite/virtual"
	"example.com/tenure/node"
)

// reminders is the data that a release's reminders example left under tenure host.
type reminders struct {
	dir     string
	exports map[string]string // the SHA-256 of the release's export, by tenant
}

// eachReminders runs test on a copy of the data of each release that had SQLite tenants.
func eachReminders(t *testing.T, test func(*testing.T, reminders)) {
	for _, release := range released.Since("0.3.0") {
		t.Run(release, func(t *testing.T) {
			r := reminders{dir: filepath.Join(released.Extract(t, release, "reminders"), "reminders"), exports: map[string]string{}}
			list, err := os.ReadFile(filepath.Join(r.dir, "exports.sha256"))
			check(t, err)
			for line := range strings.Lines(string(list)) {
				fields := strings.Fields(line)
				r.exports[strings.TrimSuffix(fields[1], ".db")] = fields[0]
			}
			if len(r.exports) != 3 {
				t.Fatalf("incomplete recording: %v", r.exports)
			}
			test(t, r)
		})
	}
}

func (r reminders) store(path string) *durable.Store {
	return durable.New(durable.Dir(filepath.Join(r.dir, path)))
}

// compare checks a database file against the release's export of the tenant.
func (r reminders) compare(t *testing.T, tenant, path string) {
	t.Helper()
	file, err := os.ReadFile(path)
	check(t, err)
	copy(file[18:], []byte{1, 1}) // an export is not in WAL mode
	if got := fmt.Sprintf("%x", sha256.Sum256(file)); got != r.exports[tenant] {
		t.Errorf("the database of %s differs from the release's export", tenant)
	}
}

// join starts the release's node and a fleet on it, some years after the recordings. It must
// be called in virtual time.
func (r reminders) join(t *testing.T, cache string, config fleet.Config[*sqlitedb.DB]) *fleet.Fleet[*sqlitedb.DB] {
	time.Sleep(time.Until(time.Date(2040, 1, 1, 0, 0, 0, 0, time.UTC)))
	const addr = "127.0.0.1:17619"
	n, err := node.Open(t.Context(), node.Config{
		ID: "r1", Listen: addr, Peers: []node.Peer{{ID: "r1", Addr: addr}},
		Dir: filepath.Join(r.dir, "data", "node-r1"), Network: virtual.NewNet(1).Host("127.0.0.1"),
	})
	check(t, err)
	t.Cleanup(func() { n.Close() })
	logs := r.store("data/store")
	check(t, logs.Bind(t.Context(), n, "reminders"))
	databases, err := sqlitedb.New(logs, sqlitedb.Config{Dir: filepath.Join(r.dir, cache)})
	check(t, err)
	t.Cleanup(func() { check(t, databases.Close()) })

	config.Name, config.Cluster, config.Replica, config.Addr = "reminders", n, "r1", "127.0.0.1:17620"
	config.Clock, config.Tenants = tenure.MonotonicClock(), fleet.OnDemand(fleet.Demand{})
	config.Open = func(ctx context.Context, tenant string, lease *holder.Lease) (*sqlitedb.DB, error) {
		return databases.Open(ctx, tenant, lease, sqlitedb.Options{})
	}
	config.Close = (*sqlitedb.DB).Close
	f, err := fleet.Join(t.Context(), config)
	check(t, err)
	t.Cleanup(func() { check(t, f.Close()) })
	return f
}

func TestDatabasesOpenWhole(t *testing.T) {
	for _, cache := range []string{"data/sqlite-r1", "older-cache", "no-cache"} {
		t.Run(cache, func(t *testing.T) {
			eachReminders(t, func(t *testing.T, r reminders) {
				synctest.Test(t, func(t *testing.T) {
					f := r.join(t, cache, fleet.Config[*sqlitedb.DB]{})
					for tenant := range r.exports {
						check(t, f.Do(t.Context(), tenant, func(_ context.Context, db *sqlitedb.DB) error {
							r.compare(t, tenant, db.Path())
							return nil
						}))
					}
					err := f.Do(t.Context(), "deleted", func(context.Context, *sqlitedb.DB) error { return nil })
					if !errors.Is(err, fleet.ErrNoTenant) {
						t.Errorf("opening the deleted tenant: %v", err)
					}
				})
			})
		})
	}
}

func TestStoreAndCopyVerifyAndExport(t *testing.T) {
	eachReminders(t, func(t *testing.T, r reminders) {
		for _, location := range []string{"data/store", "copy"} {
			store := r.store(location)
			check(t, store.Verify(t.Context(), nil))
			for tenant := range r.exports {
				path := filepath.Join(t.TempDir(), "export.db")
				check(t, sqlitedb.Export(t.Context(), store, tenant, path))
				r.compare(t, tenant, path)
			}
		}
		check(t, r.store("data/store").CopyTo(t.Context(), r.store("copy"), nil)) // the copy can still be updated
	})
}

// The release stopped while the alarm of "due" was pending. The other alarms are due in decades.
func TestAlarmKeysWakeTheirTenant(t *testing.T) {
	eachReminders(t, func(t *testing.T, r reminders) {
		synctest.Test(t, func(t *testing.T) {
			var mu sync.Mutex
			woken := map[*sqlitedb.DB]bool{}
			r.join(t, "no-cache", fleet.Config[*sqlitedb.DB]{
				Alarm: func(context.Context, *sqlitedb.DB) error { return nil },
				NextAlarm: func(_ context.Context, db *sqlitedb.DB) (time.Time, error) {
					mu.Lock()
					defer mu.Unlock()
					woken[db] = true
					return time.Time{}, nil
				},
			})
			time.Sleep(30 * time.Second)
			mu.Lock()
			defer mu.Unlock()
			if len(woken) != 1 {
				t.Fatalf("%d tenants woke without a request, want one", len(woken))
			}
			r.compare(t, "due", slices.Collect(maps.Keys(woken))[0].Path())
		})
	})
}
