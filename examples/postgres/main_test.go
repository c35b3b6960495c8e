package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"example.com/tenure/examples/ledger/demo"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/node"
)

// asReplica in the environment makes the test binary the command.
const asReplica = "POSTGRES_TEST_AS_COMMAND"

func TestMain(m *testing.M) {
	if os.Getenv(asReplica) != "" {
		main()
		return
	}
	os.Exit(m.Run())
}

// startDatabase starts a PostgreSQL server for the test, behind a socket in a folder of
// its own, and returns its URL. Without the server's programs the test is skipped.
func startDatabase(t *testing.T) string {
	t.Helper()
	if testing.Short() {
		t.Skip("starts a PostgreSQL server")
	}
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin") // Debian has them outside of PATH
	t.Setenv("PATH", strings.Join(append(found, os.Getenv("PATH")), ":"))
	for _, program := range []string{"initdb", "postgres"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("there is no PostgreSQL server to start: %v", err)
		}
	}
	dir, err := os.MkdirTemp("", "postgres-") // t.TempDir is closed to other users
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	as := &syscall.SysProcAttr{}
	if os.Getuid() == 0 { // which the server refuses
		nobody, err := user.Lookup("nobody")
		if err != nil {
			t.Skipf("the server doesn't run as root: %v", err)
		}
		uid, _ := strconv.Atoi(nobody.Uid)
		gid, _ := strconv.Atoi(nobody.Gid)
		as.Credential = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
		if err := os.Chown(dir, uid, gid); err != nil {
			t.Fatal(err)
		}
	}
	command := func(name string, args ...string) *exec.Cmd {
		cmd := exec.Command(name, args...)
		cmd.Dir, cmd.SysProcAttr = dir, as
		return cmd
	}
	data := filepath.Join(dir, "data")
	if out, err := command("initdb", "-D", data, "-U", "postgres", "--no-sync", "--no-locale", "-E", "UTF8").CombinedOutput(); err != nil {
		t.Fatalf("initdb: %v\n%s", err, out)
	}
	server := command("postgres", "-D", data, "-k", dir, "-c", "listen_addresses=", "-c", "fsync=off")
	var log bytes.Buffer
	server.Stderr = &log
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		server.Process.Signal(syscall.SIGQUIT) // at once
		server.Wait()
		if t.Failed() {
			t.Logf("the database:\n%s", &log)
		}
	})
	return "postgres://postgres@/postgres?host=" + dir
}

// newDatabase starts a server and makes n tenants there.
func newDatabase(t *testing.T, n int) (database, string) {
	t.Helper()
	url := startDatabase(t)
	pool, err := pgxpool.New(t.Context(), url)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)
	await(t, "the database", func() bool { return pool.Ping(t.Context()) == nil })
	schema, err := os.ReadFile("schema.sql")
	if err != nil {
		t.Fatal(err)
	}
	for _, sql := range []string{string(schema), fmt.Sprintf(`INSERT INTO tenant SELECT 'tenant-' || i FROM generate_series(1, %d) i`, n)} {
		if _, err := pool.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	return database{pool}, url
}

// await polls until something holds.
func await(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("waited a minute for %s", what)
		}
	}
}

// The goal: a replica that was frozen in the middle of a write changes nothing once
// another one has the tenant, and its successor has all that it acknowledged, and what was
// there before any tenure.
func TestFrozenOwner(t *testing.T) {
	db, _ := newDatabase(t, 1)
	if _, err := db.Exec(t.Context(), `INSERT INTO entry VALUES ('tenant-1', 1, 0, 'z', 'from before')`); err != nil {
		t.Fatal(err)
	}
	store := holdertest.NewStore(nil)
	open := func(replica string) (*ledger, *holder.Lease) {
		h, err := holder.New(holder.Config{Store: store, Replica: replica})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { h.Close(context.Background()) })
		lease, err := h.Acquire(t.Context(), "tenant-1")
		if err != nil {
			t.Fatal(err)
		}
		l, err := db.open(t.Context(), "tenant-1", lease)
		if err != nil {
			t.Fatal(err)
		}
		return l, lease
	}
	old, lease := open("r1")
	old.ctx = context.Background() // it doesn't notice that its lease has ended
	if _, err := old.append("a", "acknowledged"); err != nil {
		t.Fatal(err)
	}
	if err := lease.Release(t.Context()); err != nil {
		t.Fatal(err)
	}
	successor, _ := open("r2")
	if _, err := old.append("b", "late"); err == nil {
		t.Error("a write under an old epoch was acknowledged")
	}
	if _, err := successor.append("c", "next"); err != nil {
		t.Error(err)
	}
	want := []entry{{1, "z", "from before"}, {2, "a", "acknowledged"}, {3, "c", "next"}}
	if got := successor.all(); fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("the ledger is %v, want %v", got, want)
	}
	if _, err := db.open(t.Context(), "tenant-1", lease); err == nil {
		t.Error("an old epoch began to serve the tenant again")
	}
}

// The goal: whichever replica is killed and when, every acknowledged entry is in the
// database at its place.
func TestReplicasAreKilled(t *testing.T) {
	const tenants, replicas = 20, 3
	db, url := newDatabase(t, tenants)
	peers, err := demo.FreePeers(replicas)
	if err != nil {
		t.Fatal(err)
	}
	nodes := peers[0].Node
	n, err := node.Open(t.Context(), node.Config{
		ID: "n1", Listen: nodes, Storage: node.MemoryStorage(), Peers: []node.Peer{{ID: "n1", Addr: nodes}},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })

	run := func(i int) *exec.Cmd {
		cmd := exec.Command(os.Args[0], "-id", peers[i].ID, "-http", peers[i].HTTP, "-nodes", nodes, "-database", url)
		cmd.Env = append(os.Environ(), asReplica+"=1")
		cmd.Stderr = os.Stderr
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		return cmd
	}
	running := make([]*exec.Cmd, replicas)
	for i := range running {
		running[i] = run(i)
	}
	t.Cleanup(func() {
		for _, cmd := range running {
			cmd.Process.Signal(syscall.SIGTERM)
			cmd.Wait()
		}
	})

	w := writer{peers: func() string { return peers[rand.IntN(replicas)].HTTP }, acknowledged: make(map[string]uint64)}
	ctx, stop := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	for i := range 4 {
		writers.Go(func() { w.write(ctx, fmt.Sprintf("w%d", i), tenants) })
	}
	awaitMore := func(when string) {
		before := w.count.Load()
		w.mu.Lock()
		w.longest = 0
		w.mu.Unlock()
		await(t, "entries "+when, func() bool { return w.count.Load() > before+3*tenants })
		w.mu.Lock()
		defer w.mu.Unlock()
		t.Logf("%s: the longest wait for an acknowledgement was %v", when, w.longest)
	}
	awaitMore("at the beginning")
	for i := range running {
		if err := syscall.Kill(demo.Service(running[i].Process.Pid), syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		awaitMore("without " + peers[i].ID)
		running[i].Wait()
		running[i] = run(i)
	}
	stop()
	writers.Wait()

	t.Logf("%d entries acknowledged", len(w.acknowledged))
	rows, err := db.Query(t.Context(), `SELECT tenant || '/' || id, seq FROM entry`)
	if err != nil {
		t.Fatal(err)
	}
	there := make(map[string]uint64)
	for rows.Next() {
		var name string
		var seq uint64
		if err := rows.Scan(&name, &seq); err != nil {
			t.Fatal(err)
		}
		there[name] = seq
	}
	for name, seq := range w.acknowledged {
		if there[name] != seq {
			t.Errorf("%s was acknowledged at %d, and is at %d", name, seq, there[name])
		}
	}
}

// A writer appends entries, each until it is acknowledged.
type writer struct {
	peers func() string
	count atomic.Int64

	mu           sync.Mutex
	acknowledged map[string]uint64
	longest      time.Duration
}

func (w *writer) write(ctx context.Context, name string, tenants int) {
	for i := 0; ; i++ {
		tenant, id := fmt.Sprintf("tenant-%d", 1+rand.IntN(tenants)), fmt.Sprintf("%s-%d", name, i)
		began := time.Now()
		for {
			seq, err := post(ctx, w.peers(), tenant, id)
			if ctx.Err() != nil {
				return
			}
			if err == nil {
				w.mu.Lock()
				w.acknowledged[tenant+"/"+id] = seq
				w.longest = max(w.longest, time.Since(began))
				w.mu.Unlock()
				w.count.Add(1)
				break
			}
			time.Sleep(10 * time.Millisecond)
		}
	}
}

func post(ctx context.Context, addr, tenant, id string) (uint64, error) {
	body := strings.NewReader(fmt.Sprintf(`{"id":%q,"text":"x"}`, id))
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+addr+"/tenants/"+tenant+"/entries", body)
	if err != nil {
		return 0, err
	}
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		return 0, err
	}
	defer answer.Body.Close()
	var e entry
	if answer.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("%s", answer.Status)
	}
	err = json.NewDecoder(answer.Body).Decode(&e)
	return e.Seq, err
}
