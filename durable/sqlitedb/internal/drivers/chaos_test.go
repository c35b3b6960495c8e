//go:build chaos

package drivers

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/remote/postgres"
	"example.com/tenure/durable/remote/s3"
	"example.com/tenure/durable/sqlitedb"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/node"
	"example.com/tenure/service"
)

const (
	envRoutes = "CHAOS_ROUTES" // makes the test binary a replica; PUBLIC=RELAY ...
	envDamage = "CHAOS_DAMAGE" // a replica writes this file if an integrity check fails
)

var (
	storeFlag = flag.String("store", "", "URL of an empty store for TestChaos; the default is a directory")
	schemes   = durable.Schemes{"postgres": postgres.Open, "s3": s3.Open}
)

func TestMain(m *testing.M) {
	if routes := os.Getenv(envRoutes); routes == "" {
		m.Run()
	} else if err := serve(service.SignalContext(), strings.Fields(routes)); err != nil {
		log.Fatal(err)
	}
}

// No acknowledged row is lost under kills, pauses and partitions, and every database passes
// PRAGMA integrity_check whenever it opens. .ci/checks/sqlite runs this on each backend.
func TestChaos(t *testing.T) {
	damage, keys := filepath.Join(t.TempDir(), "damage"), []string{"k1", "k2", "k3", "k4"}
	var relays map[string]string
	var endpoint string
	if u, err := url.Parse(*storeFlag); err == nil && u.Query().Has("endpoint") {
		endpoint = strings.TrimPrefix(u.Query().Get("endpoint"), "http://")
		relays = map[string]string{"store": endpoint}
	}
	var shared string
	var once sync.Once
	command := func(r jepsenlite.Replica) *exec.Cmd {
		once.Do(func() { shared = r.Shared })
		store := cmp.Or(strings.Replace(*storeFlag, endpoint, r.Relays["store"], 1), r.Shared)
		cmd := exec.Command(os.Args[0], "--id", r.Name, "--http", r.Listen[1], "--data", r.Dir, "--store", store, "--ttl", "2s")
		var routes []string
		for _, p := range r.Peers {
			cmd.Args = append(cmd.Args, "--peers", p.Name+"="+p.Listen[0])
			routes = append(routes, p.Listen[0]+"="+p.Dial[0], p.Listen[1]+"="+p.Dial[1])
		}
		cmd.Env = append(os.Environ(), envRoutes+"="+strings.Join(routes, " "), envDamage+"="+damage)
		return cmd
	}
	dir, err := os.MkdirTemp("", "sqlite-chaos-")
	must(t, err)
	jepsenlite.Run(t, jepsenlite.Config{
		Fleet: &rowsFleet{jepsenlite.Processes{Command: command}}, Keys: keys, Relays: relays, Dir: dir,
		Ports: 2, TTL: 2 * time.Second, Duration: 45 * time.Second, UnknownSkips: true,
	})
	if text, err := os.ReadFile(damage); err == nil {
		t.Fatalf("an integrity check failed: %s", text)
	}
	location, err := schemes.Open(t.Context(), cmp.Or(*storeFlag, shared))
	must(t, err)
	defer location.Close()
	for _, key := range keys {
		path := filepath.Join(t.TempDir(), "export.db")
		must(t, sqlitedb.Export(t.Context(), durable.New(location.Backend), key, path))
		if got := query(t, path, "PRAGMA integrity_check"); got != "ok" {
			t.Fatalf("%s: %s", key, got)
		}
		t.Logf("%s has %s rows", key, query(t, path, "SELECT count(*) FROM rows"))
	}
	if !t.Failed() {
		must(t, os.RemoveAll(dir))
	}
}

type rowsFleet struct{ jepsenlite.Processes }

func (*rowsFleet) Write(ctx context.Context, r jepsenlite.Replica, key string, value uint64) (jepsenlite.Ack, error) {
	got, err := request(ctx, "PUT", fmt.Sprintf("http://%s/%s/%d", r.Listen[1], key, value))
	return got.Ack, err
}

func (*rowsFleet) Read(ctx context.Context, r jepsenlite.Replica, key string) (jepsenlite.Values, error) {
	return request(ctx, "GET", fmt.Sprintf("http://%s/%s", r.Listen[1], key))
}

func request(ctx context.Context, method, url string) (got jepsenlite.Values, err error) {
	r, err := http.NewRequestWithContext(ctx, method, url, nil)
	if err != nil {
		return got, err
	}
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		return got, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(response.Body) // it reveals a quarantine
		return got, fmt.Errorf("%s: %s", response.Status, text)
	}
	var body struct {
		Epoch  uint64
		Values []uint64
	}
	err = json.NewDecoder(response.Body).Decode(&body)
	return jepsenlite.Values{Ack: jepsenlite.Ack{Epoch: body.Epoch}, Values: body.Values}, err
}

// relayed dials other replicas through the relays where jepsen-lite injects faults.
type relayed struct {
	node.Network
	routes []string
}

func (r relayed) Dial(ctx context.Context, addr string) (net.Conn, error) {
	for _, route := range r.routes {
		if relay, ok := strings.CutPrefix(route, addr+"="); ok {
			return r.Network.Dial(ctx, relay)
		}
	}
	return r.Network.Dial(ctx, addr)
}

type rowsTenant struct {
	*sqlitedb.DB
	pool  *sql.DB
	epoch uint64
}

// The ballast makes a database large enough for layers, and writes large enough to need them.
const schema = `BEGIN; CREATE TABLE IF NOT EXISTS rows(value INTEGER UNIQUE); CREATE TABLE IF NOT EXISTS ballast(id INTEGER PRIMARY KEY, v);
	WITH RECURSIVE c(i) AS (SELECT 0 UNION ALL SELECT i+1 FROM c WHERE i < 99) INSERT OR IGNORE INTO ballast SELECT i, randomblob(30000) FROM c;
	COMMIT; PRAGMA synchronous=OFF; PRAGMA wal_autocheckpoint=50`

func openRows(ctx context.Context, store *sqlitedb.Store, driver, key string, lease *holder.Lease) (*rowsTenant, error) {
	d, err := store.Open(ctx, key, lease, sqlitedb.Options{Create: true})
	if err != nil {
		return nil, err
	}
	t := &rowsTenant{DB: d, epoch: lease.Epoch()}
	t.pool, _ = sql.Open(driver, d.Path())
	t.pool.SetMaxOpenConns(1)
	var integrity string
	err = t.pool.QueryRow("PRAGMA integrity_check").Scan(&integrity)
	if integrity != "ok" {
		log.Fatal(os.WriteFile(os.Getenv(envDamage), fmt.Append(nil, key, ": ", integrity, err), 0o600))
	}
	if _, err := t.pool.Exec(schema); err != nil {
		return nil, errors.Join(err, t.close())
	}
	return t, nil
}

func (t *rowsTenant) close() error { return errors.Join(t.pool.Close(), t.Close()) }

func serve(ctx context.Context, routes []string) error {
	options := &service.Options{Schemes: schemes, Network: relayed{node.TCP(), routes}}
	flags := flag.NewFlagSet("replica", flag.ExitOnError)
	_ = options.Parse(flags, os.Args[1:])
	r, err := service.Start(ctx, "rows", options)
	if err != nil {
		return err
	}
	defer r.Close()
	store, err := sqlitedb.New(r.Store(), sqlitedb.Config{Dir: filepath.Join(options.Data, "sqlite")})
	if err != nil {
		return err
	}
	defer store.Close()
	driver := map[bool]string{true: "sqlite", false: "sqlite3"}[options.ID == "r1"]
	f, err := service.Join(ctx, r, fleet.Config[*rowsTenant]{
		Tenants: fleet.OnDemand(fleet.Demand{Idle: 250 * time.Millisecond}),
		Open: func(ctx context.Context, key string, lease *holder.Lease) (*rowsTenant, error) {
			return openRows(ctx, store, driver, key, lease)
		},
		Sync: (*rowsTenant).Sync, Close: (*rowsTenant).close, Warm: store.Warm,
	})
	if err != nil {
		return err
	}
	mux := http.NewServeMux()
	mux.Handle("PUT /{key}/{value}", f.Handle(fleet.PathValue("key"), func(w http.ResponseWriter, r *http.Request, t *rowsTenant) error {
		_, err := t.pool.Exec("UPDATE ballast SET v = randomblob(30000) WHERE id = (SELECT abs(random()) % 100)")
		if err == nil {
			_, err = t.pool.Exec("INSERT INTO rows VALUES(?)", r.PathValue("value"))
		}
		fmt.Fprintf(w, `{"Epoch": %d}`, t.epoch)
		return err
	}))
	mux.Handle("GET /{key}", f.Handle(fleet.PathValue("key"), func(w http.ResponseWriter, _ *http.Request, t *rowsTenant) error {
		var values string
		err := t.pool.QueryRow("SELECT json_group_array(value) FROM rows").Scan(&values)
		fmt.Fprintf(w, `{"Epoch": %d, "Values": %s}`, t.epoch, values)
		return err
	}))
	return r.Serve(ctx, mux)
}
