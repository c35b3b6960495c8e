//go:build unix

package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"example.com/tenure/client"
	"example.com/tenure/examples/ledger/demo"
	"example.com/tenure/fleet"
)

const (
	envReplicas = "NOTES_TEST_REPLICAS" // the size to which TestScaling grows; default 4
	envPrevious = "NOTES_TEST_PREVIOUS" // the binary that TestScaling starts with and upgrades
	voters      = 3
	tenants     = 40
)

// A deployment runs replicas as processes behind a load balancer.
type deployment struct {
	*testing.T
	dir         string
	nodes       []string
	http, admin []string
	running     map[int]*exec.Cmd
	delay       string // of the shutdown

	mu       sync.Mutex
	balanced []string // the addresses that get requests
	acked    map[string][]string
	failures []string
}

func newDeployment(t *testing.T, replicas int) *deployment {
	d := &deployment{T: t, dir: t.TempDir(), delay: "100ms", running: map[int]*exec.Cmd{}, acked: map[string][]string{}}
	free, err := demo.FreePeers(replicas + voters)
	must(t, err)
	for _, p := range free[:replicas] {
		d.http, d.admin = append(d.http, p.HTTP), append(d.admin, p.Node)
	}
	for _, p := range free[replicas:] {
		d.nodes = append(d.nodes, p.Node)
	}
	t.Cleanup(func() {
		for _, cmd := range d.running {
			_, _ = cmd.Process.Kill(), cmd.Wait()
		}
		if log, _ := os.ReadFile(filepath.Join(d.dir, "log")); t.Failed() {
			t.Logf("%s", log)
		}
	})
	return d
}

// launch passes only flags that 0.2.0 has. It ignores the variables.
func (d *deployment) launch(program string, i int) {
	cmd := exec.Command(program, "--id", fmt.Sprint("r", i), "--http", d.http[i], "--data", d.dir, "--ttl", "10s")
	for n, addr := range d.nodes {
		cmd.Args = append(cmd.Args, "--peers", fmt.Sprintf("r%d=%s", n, addr))
	}
	cmd.Env = append(os.Environ(), envReplica+"=1", "TENURE_ADMIN="+d.admin[i], "TENURE_SHUTDOWN_DELAY="+d.delay)
	log, err := os.OpenFile(filepath.Join(d.dir, "log"), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	must(d.T, err)
	defer log.Close()
	cmd.Stderr = log
	must(d.T, cmd.Start())
	d.running[i] = cmd
}

// start launches replicas together, and gives each requests once it is ready.
func (d *deployment) start(program string, replicas ...int) {
	for _, i := range replicas {
		d.launch(program, i)
	}
	for _, i := range replicas {
		if program == os.Args[0] {
			expect(d.T, "GET", "http://"+d.admin[i]+"/readyz", "", "ready")
		} else {
			expect(d.T, "GET", "http://"+d.http[i]+"/notes/probe", "", "{}")
		}
		d.mu.Lock()
		d.balanced = append(d.balanced, d.http[i])
		d.mu.Unlock()
	}
}

// stop signals replicas together, and expects exit code 0.
func (d *deployment) stop(replicas ...int) {
	for _, i := range replicas {
		d.mu.Lock()
		d.balanced = slices.DeleteFunc(d.balanced, func(addr string) bool { return addr == d.http[i] })
		d.mu.Unlock()
		must(d.T, d.running[i].Process.Signal(syscall.SIGTERM))
	}
	for _, i := range replicas {
		if err := d.running[i].Wait(); err != nil {
			d.Errorf("r%d: %v", i, err)
		}
		delete(d.running, i)
	}
}

// write sends unique notes without retries until ctx is cancelled.
func (d *deployment) write(ctx context.Context, writer int) {
	for n := 0; ctx.Err() == nil; n++ {
		time.Sleep(10 * time.Millisecond)
		d.mu.Lock()
		targets := slices.Clone(d.balanced)
		d.mu.Unlock()
		if len(targets) == 0 {
			continue
		}
		tenant, id := fmt.Sprint("t", rand.IntN(tenants)), fmt.Sprint(writer, "-", n)
		url := fmt.Sprintf("http://%s/notes/%s/%s", targets[rand.IntN(len(targets))], tenant, id)
		got, err := request(d.Context(), "PUT", url, "text")
		d.mu.Lock()
		if err == nil {
			d.acked[tenant] = append(d.acked[tenant], id)
		} else {
			d.failures = append(d.failures, fmt.Sprintf("%s %s: %v %s", time.Now().Format(time.StampMilli), url, err, got.body))
		}
		d.mu.Unlock()
	}
}

func (d *deployment) writes() (n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, ids := range d.acked {
		n += len(ids)
	}
	return n
}

// phase runs a step, waits for further writes, and returns the requests that failed.
func (d *deployment) phase(name string, step func()) (failures []string) {
	start, before := time.Now(), d.writes()
	step()
	for goal, deadline := d.writes()+3*tenants, time.Now().Add(time.Minute); d.writes() < goal; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			d.Fatalf("%s: writes have stopped", name)
		}
	}
	acked := d.writes() - before
	d.mu.Lock()
	defer d.mu.Unlock()
	failures, d.failures = d.failures, nil
	d.Logf("%s: %v, %d writes, %d failed", name, time.Since(start).Round(100*time.Millisecond), acked, len(failures))
	return failures
}

func (d *deployment) wantMembers(replicas int) {
	d.Helper()
	c, err := client.Dial(client.Config{Addrs: d.nodes})
	must(d.T, err)
	defer c.Close()
	status, err := fleet.ReadStatus(d.Context(), c, "notes")
	must(d.T, err)
	got, err := request(d.Context(), "GET", "http://"+d.nodes[0]+"/v1/members", "")
	if nodes := strings.Count(got.body, `"voter"`); err != nil || nodes != voters || len(status.Replicas) != replicas {
		d.Errorf("%d nodes and %d replicas, want %d and %d: %v", nodes, len(status.Replicas), voters, replicas, err)
	}
}

// Scaling and a rolling restart fail no request, and nothing loses a write.
// .ci/checks/scaling runs it with 12 replicas, and from the previous release.
func TestScaling(t *testing.T) {
	requireLong(t)
	t.Parallel()
	size, err := strconv.Atoi(cmp.Or(os.Getenv(envReplicas), "4"))
	must(t, err)
	var all []int
	for i := range size {
		all = append(all, i)
	}
	d, self := newDeployment(t, size), os.Args[0]
	ctx, stopWriters := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stopWriters()
	for i := range 4 {
		writers.Go(func() { d.write(ctx, i) })
	}
	flawless := func(name string, step func()) {
		if failures := d.phase(name, step); len(failures) > 0 {
			t.Errorf("%s: requests failed:\n%s", name, strings.Join(failures, "\n"))
		}
	}
	restart := func(replicas []int) {
		for _, i := range replicas {
			d.stop(i)
			d.start(self, i)
		}
	}
	flawless("start", func() { d.start(cmp.Or(os.Getenv(envPrevious), self), all[:voters]...) })
	if os.Getenv(envPrevious) != "" {
		flawless("upgrade", func() { restart(all[:voters]) })
	}
	flawless("scale out", func() { d.start(self, all[voters:]...) })
	d.wantMembers(size)
	flawless("rolling restart", func() { restart(all) })
	d.phase("stop and start together", func() { d.stop(all...); d.start(self, all...) })
	flawless("scale in", func() { d.stop(all[voters:]...) })
	d.wantMembers(voters)
	stopWriters()
	writers.Wait()

	for _, tenant := range slices.Sorted(maps.Keys(d.acked)) {
		got, err := request(t.Context(), "GET", fmt.Sprintf("http://%s/notes/%s", d.http[0], tenant), "")
		must(t, err)
		var notes map[string]string
		must(t, json.Unmarshal([]byte(got.body), &notes))
		if lost := slices.DeleteFunc(d.acked[tenant], func(id string) bool { return notes[id] == "text" }); len(lost) > 0 {
			t.Errorf("%s lost the notes %v", tenant, lost)
		}
	}
}

func TestSecondSignalExitsImmediately(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	t.Parallel()
	d := newDeployment(t, 1)
	d.nodes = d.nodes[:1]
	d.delay = "15s"
	d.start(os.Args[0], 0)
	cmd := d.running[0]
	go func() {
		for cmd.Process.Signal(syscall.SIGTERM) == nil {
			time.Sleep(100 * time.Millisecond)
		}
	}()
	err := cmd.Wait()
	log, _ := os.ReadFile(filepath.Join(d.dir, "log"))
	if status := cmd.ProcessState.Sys().(syscall.WaitStatus); !status.Signaled() || !strings.Contains(string(log), "notes: listening") {
		t.Errorf("exited with %v", err)
	}
	if strings.Contains(string(log), "[WARN]") {
		t.Error("a single replica does not start quietly")
	}
}
