//go:build linux && load

package memorytest

import (
	"context"
	"database/sql"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"example.com/tenure/app"
	"example.com/tenure/fleet"
	"example.com/tenure/internal/freeport"
)

// Each tenant opens up to six times, so their number determines the test's duration. The default
// numbers need far more than the limit, unless the replica frees caches and closes tenants.
var (
	kinds  = []string{"modernc", "mattn", "sdk"}
	limit  = flag.Int("mib", 256, "the memory limit in MiB for the small tenants; the large ones get twice as much")
	large  = flag.Int("large", 400, "the number of tenants of 2 MiB")
	small  = flag.Int("small", 2000, "the number of tenants with one row")
	client = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 64}}
)

func TestMain(m *testing.M) {
	if driver := os.Getenv("MEMORYTEST_DRIVER"); driver != "" {
		flag.CommandLine = flag.NewFlagSet("", flag.ExitOnError)
		serve(driver)
		return
	}
	os.Exit(m.Run())
}

// serve is an app with default settings. sdk/test/memory.ts is the same in TypeScript.
func serve(driver string) {
	a := app.New("memory", driver, `CREATE TABLE item (id INTEGER PRIMARY KEY, text TEXT)`)
	mux, name := http.NewServeMux(), fleet.PathValue("tenant")
	mux.Handle("PUT /{tenant}/", a.HandleCreate(name))
	mux.Handle("POST /{tenant}/{rows}", a.Handle(name, func(_ http.ResponseWriter, r *http.Request, t *app.Tenant) error {
		return t.Write(r.Context(), func(tx *sql.Tx) error {
			_, err := tx.Exec(`WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < CAST(? AS INTEGER))
				REPLACE INTO item SELECT i, printf('%1000d', i) FROM n`, r.PathValue("rows"))
			return err
		})
	}))
	mux.Handle("GET /{tenant}/", a.Handle(name, func(w http.ResponseWriter, r *http.Request, t *app.Tenant) error {
		var rows int
		err := t.Read(r.Context(), func(tx *sql.Tx) error {
			return tx.QueryRow(`SELECT sum(length(text)) / 1000 FROM item`).Scan(&rows)
		})
		if err == nil {
			_, err = fmt.Fprint(w, rows)
		}
		return err
	}))
	a.Main(mux)
}

// A replica is a process in a cgroup of its own.
type replica struct {
	*testing.T
	addr, group string
	cmd         *exec.Cmd
	stop        func()
	peak        int // the most memory that it has used, in MiB
}

// newGroup creates a cgroup with a limit and without swap.
func newGroup(t *testing.T, mib int) string {
	limit := mib << 20
	parent, settings := "/sys/fs/cgroup", [][2]string{{"memory.max", fmt.Sprint(limit)}, {"memory.swap.max", "0"}}
	if v1 := regexp.MustCompile(`:memory:(.*)`).FindStringSubmatch(read(t, "/proc/self/cgroup")); v1 != nil {
		parent = filepath.Join(parent, "memory", v1[1])
		settings = [][2]string{{"memory.limit_in_bytes", fmt.Sprint(limit)}, {"memory.swappiness", "0"}}
	}
	group, err := os.MkdirTemp(parent, "tenure-memorytest-")
	must(t, err)
	t.Cleanup(func() {
		for wait := time.Now().Add(10 * time.Second); os.Remove(group) != nil; time.Sleep(50 * time.Millisecond) {
			if time.Now().After(wait) {
				t.Errorf("cannot remove %s", group)
				return
			}
		}
	})
	for _, setting := range settings {
		must(t, os.WriteFile(filepath.Join(group, setting[0]), []byte(setting[1]), 0))
	}
	return group
}

// start runs a replica on the data in dir. Its node's address must stay the same.
func start(t *testing.T, kind, dir string, mib int, addrs []string, extra ...string) *replica {
	r := &replica{T: t, addr: addrs[0], group: newGroup(t, mib)}
	args := append([]string{"--id", "r1", "--data", dir, "--http", addrs[0], "--admin", addrs[1], "--peers", "r1=" + addrs[2]}, extra...)
	if kind == "sdk" {
		args = append(append([]string{os.Getenv("TENURE"), "host", "memory", "--route", "/{tenant}/"}, args...), "--", "node", os.Getenv("SDK_APP"))
	} else {
		args = append([]string{os.Args[0]}, args...)
	}
	r.cmd = exec.Command("sh", append([]string{"-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, r.group}, args...)...)
	r.cmd.Env = append(os.Environ(), "MEMORYTEST_DRIVER="+map[string]string{"modernc": "sqlite", "mattn": "sqlite3"}[kind])
	r.cmd.Stdout, r.cmd.Stderr = os.Stderr, os.Stderr
	must(t, r.cmd.Start())
	r.stop = sync.OnceFunc(func() {
		_ = r.cmd.Process.Signal(syscall.SIGTERM) // Wait reports an earlier exit
		defer time.AfterFunc(time.Minute, func() { _ = r.cmd.Process.Kill() }).Stop()
		if err := r.cmd.Wait(); err != nil {
			t.Errorf("the replica has failed: %v", err)
		}
	})
	t.Cleanup(r.stop)
	for wait := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		if _, err := request("GET", "http://"+addrs[1]+"/readyz"); err == nil {
			return r
		} else if time.Now().After(wait) {
			t.Fatal(err)
		}
	}
}

func freeAddrs(t *testing.T) []string {
	return []string{freeport.For(t), freeport.For(t), freeport.For(t)}
}

func request(method, url string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	req, _ := http.NewRequestWithContext(ctx, method, url, nil)
	response, err := client.Do(req)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode > http.StatusNoContent {
		err = fmt.Errorf("%s %s: %s: %s", method, url, response.Status, body)
	}
	return string(body), err
}

// used returns the memory that the kernel cannot reclaim.
func (r *replica) used() int {
	n, _ := strconv.Atoi(regexp.MustCompile(`(?m)^(?:total_rss|anon) (\d+)`).FindStringSubmatch(read(r.T, r.group+"/memory.stat"))[1])
	return n
}

// each visits every tenant once, and stops the test at the first failure. It repeats no request.
func (r *replica) each(what string, tenants, clients int, visit func(url string) error) {
	began := time.Now()
	var next, peak atomic.Int64
	var running sync.WaitGroup
	for range clients {
		running.Go(func() {
			for i := next.Add(1); i <= int64(tenants) && !r.Failed(); i = next.Add(1) {
				if err := visit(fmt.Sprintf("http://%s/t%d/", r.addr, i)); err != nil {
					r.Error(err)
				}
				if i%10 == 0 {
					peak.Store(max(peak.Load(), int64(r.used())))
				}
			}
		})
	}
	running.Wait()
	r.Logf("%s %d tenants with %d clients in %v: at most %d MiB", what, tenants, clients, time.Since(began).Round(time.Second), peak.Load()>>20)
	r.peak = max(r.peak, int(peak.Load()>>20))
	if r.Failed() {
		r.FailNow()
	}
}

func (r *replica) fill(tenants, rows int) {
	r.each("filled", tenants, 8, func(url string) error {
		_, err := request("PUT", url)
		if err == nil {
			_, err = request("POST", fmt.Sprint(url, rows))
		}
		return err
	})
}

func (r *replica) readAll(tenants, rows, clients int) {
	r.each("read", tenants, clients, func(url string) error {
		body, err := request("GET", url)
		if err == nil && body != fmt.Sprint(rows) {
			err = fmt.Errorf("%s has %s rows, want %d", url, body, rows)
		}
		return err
	})
}

// The host trims a tenant only after its request, so the SDK must limit the caches of running requests.
func TestConcurrentReadsOfLargeTenantsWithTheSDK(t *testing.T) {
	const tenants, rows = 200, 2048
	r := start(t, "sdk", t.TempDir(), *limit, freeAddrs(t))
	r.fill(tenants, rows)
	r.readAll(tenants, rows, 1)
	r.readAll(tenants, rows, 32)
}

func TestStaysWithinItsMemory(t *testing.T) {
	for name, c := range map[string]struct{ tenants, rows, mib int }{"large": {*large, 2048, 2 * *limit}, "small": {*small, 1, *limit}} {
		t.Run(name, func(t *testing.T) {
			dir, addrs, filled := t.TempDir(), freeAddrs(t), false
			for _, kind := range kinds {
				t.Run(kind, func(t *testing.T) {
					r := start(t, kind, dir, c.mib, addrs)
					if !filled {
						r.fill(c.tenants, c.rows)
						filled = true
					}
					r.readAll(c.tenants, c.rows, 1)
					r.readAll(c.tenants, c.rows, 32)
					if 100*r.peak < 45*c.mib { // a replica begins to economize at 50%
						t.Errorf("the tenants took only %d of %d MiB, which tests nothing; raise -%s", r.peak, c.mib, name)
					}
				})
			}
		})
	}
}

// TestCostOfATenant measures the figures in docs/operations/monitoring.md.
func TestCostOfATenant(t *testing.T) {
	const roomy = 1024 // MiB
	for name, c := range map[string]struct{ tenants, rows int }{"large": {150, 2048}, "small": {1000, 1}} {
		dir, addrs := t.TempDir(), freeAddrs(t)
		r := start(t, kinds[0], dir, roomy, addrs)
		r.fill(c.tenants, c.rows)
		r.stop()
		for _, kind := range kinds {
			t.Run(name+"/"+kind, func(t *testing.T) {
				const warmUp = 30
				r := start(t, kind, dir, roomy, addrs, "--max-open", fmt.Sprint(c.tenants))
				r.readAll(warmUp, c.rows, 1)
				memory, files := r.used(), r.descriptors()
				r.readAll(c.tenants, c.rows, 1)
				added := c.tenants - warmUp
				t.Logf("an open tenant takes %d kB and %.1f descriptors", (r.used()-memory)/added/1000, float64(r.descriptors()-files)/float64(added))
				if r.descriptors()-files < 2*added {
					t.Error("some tenants have closed despite --max-open")
				}
			})
		}
	}
}

// descriptors counts those of the replica's own process.
func (r *replica) descriptors() int {
	files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", r.cmd.Process.Pid))
	must(r.T, err)
	return len(files)
}

func read(t *testing.T, path string) string {
	text, err := os.ReadFile(path)
	must(t, err)
	return strings.TrimSpace(string(text))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
