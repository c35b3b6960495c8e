package busytest

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"example.com/tenure/auth"
	"example.com/tenure/client"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/node"
)

var (
	runs       = flag.Int("runs", 1, "runs of each case, of which 90% must keep their leases")
	busy       = flag.Duration("busy", 20*time.Second, "duration of the load")
	compute    = flag.Bool("compute", false, "compute instead of simulating computation")
	goroutines = flag.Int("goroutines", 1000, "computing goroutines per processor")
	procs      = flag.Int("procs", 1, "GOMAXPROCS of the busy replica")
)

func TestMain(m *testing.M) {
	if config := os.Getenv(replicaVariable); config != "" {
		if err := runReplica(config); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	longtest.Overlap(12)
	os.Exit(m.Run())
}

func must[T any](t *testing.T) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

// A trial is a cluster of three nodes and a replica whose load has begun.
type trial struct {
	nodes   []*node.Node // those that the replica does not embed
	process *exec.Cmd
	out     *bufio.Reader
	log     bytes.Buffer
	taken   chan time.Time // when a rival got the replica's lock
}

// begin starts a trial. The nodes' addresses have the given host, which must be loopback.
func begin(t *testing.T, host string, r replica) *trial {
	t.Helper()
	r.Dir = t.TempDir()
	r.Goroutines = *goroutines
	r.Compute = *compute && !r.Churn // churn at full speed would use up the memory
	r.Busy = cmp.Or(r.Busy, *busy)
	for i := range 3 {
		r.Peers = append(r.Peers, node.Peer{ID: fmt.Sprint("n", i), Addr: strings.Replace(freeport.For(t), "127.0.0.1", host, 1)})
	}
	if r.TLS {
		issueCertificate(t, r.Dir)
	}
	tr := &trial{taken: make(chan time.Time, 1)}
	for i := range r.Peers {
		if i > 0 || r.Role == asClient {
			n := must[*node.Node](t)(r.openNode(t.Context(), i, nil))
			t.Cleanup(func() { _ = n.Close() })
			tr.nodes = append(tr.nodes, n)
		}
	}

	tr.process = exec.CommandContext(t.Context(), os.Args[0])
	if r.Compute { // the other nodes stand for healthy machines
		tr.process = exec.CommandContext(t.Context(), "nice", "-n", "10", os.Args[0])
	}
	config := must[[]byte](t)(json.Marshal(r))
	tr.process.Env = append(os.Environ(), replicaVariable+"="+string(config), fmt.Sprint("GOMAXPROCS=", *procs))
	tr.process.Stderr = &tr.log
	tr.out = bufio.NewReader(must[io.ReadCloser](t)(tr.process.StdoutPipe()))
	if err := tr.process.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = tr.process.Wait() })
	if _, err := tr.out.ReadString('\n'); err != nil {
		t.Fatalf("the replica did not start: %v\n%s", tr.process.Wait(), &tr.log)
	}

	rival := must[*holder.Holder](t)(holder.New(holder.Config{Store: tr.nodes[0], Replica: "rival"}))
	t.Cleanup(func() { _ = rival.Close(t.Context()) })
	go func() {
		if _, err := rival.AcquireWait(t.Context(), lockKey); err == nil {
			tr.taken <- time.Now()
		}
	}()
	return tr
}

func issueCertificate(t *testing.T, dir string) {
	ca := must[auth.Issued](t)(auth.NewAuthority("test"))
	own := must[auth.Issued](t)(ca.Issue(auth.DefaultNodeName))
	for name, content := range map[string][]byte{"ca": ca.Cert, "cert": own.Cert, "key": own.Key} {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// end waits for the replica, and returns its metrics. The error says that it did not keep its leases.
func (tr *trial) end() (metrics string, err error) {
	out, _ := io.ReadAll(tr.out)
	metrics = string(out)
	err = tr.process.Wait()
	if len(tr.taken) > 0 {
		err = errors.Join(err, errors.New("the rival got the lock"))
	}
	if !strings.Contains(metrics, "\ntenure_holder_fenced_total 0\n") {
		err = errors.Join(err, errors.New("a gate closed"))
	}
	if err != nil {
		return metrics, fmt.Errorf("%w\n%s", err, &tr.log)
	}
	return metrics, nil
}

func TestBusyHolderKeepsItsLeases(t *testing.T) {
	longtest.Require(t)
	t.Parallel()
	for _, role := range []string{asClient, asFollower, asLeader} {
		for _, tls := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s,tls=%t", role, tls), func(t *testing.T) {
				t.Parallel()
				var kept, lost atomic.Int64
				t.Cleanup(func() {
					t.Logf("kept in %d of %d runs", kept.Load(), *runs)
					if lost.Load() > int64(*runs/10) {
						t.Fail()
					}
				})
				for run := range *runs {
					t.Run(fmt.Sprint(run), func(t *testing.T) {
						t.Parallel()
						if _, err := begin(t, "127.0.0.1", replica{Role: role, TLS: tls, Leases: 10}).end(); err != nil {
							lost.Add(1)
							t.Log(err)
							return
						}
						kept.Add(1)
					})
				}
			})
		}
	}
}

func TestManyLeasesAtNamedNodes(t *testing.T) {
	longtest.Require(t)
	t.Parallel()
	if _, err := begin(t, "localhost", replica{Role: asClient, Leases: 10_000}).end(); err != nil {
		t.Error(err)
	}
}

// Other timers compete with the lifeline's, and the garbage collector interrupts it.
func TestBusyHolderWithGarbageAndTimers(t *testing.T) {
	longtest.Require(t)
	t.Parallel()
	if _, err := begin(t, "127.0.0.1", replica{Role: asLeader, TLS: true, Churn: true}).end(); err != nil {
		t.Error(err)
	}
}

func TestLeaderStopsWhileTheHolderIsBusy(t *testing.T) {
	longtest.Require(t)
	t.Parallel()
	tr := begin(t, "127.0.0.1", replica{Role: asClient, TLS: true})
	time.Sleep(holder.DefaultTTL / 2)
	leader := tr.nodes[0].Status().Leader
	for _, n := range tr.nodes {
		if n.Status().ID == leader {
			_ = n.Close()
		}
	}
	if _, err := tr.end(); err != nil {
		t.Error(err)
	}
}

func TestStarvedHolderWithoutLifelineLosesItsLockAndSaysWhy(t *testing.T) {
	longtest.Require(t)
	t.Parallel()
	tr := begin(t, "127.0.0.1", replica{Role: asFollower, DisableLifeline: true})
	metrics, _ := tr.end()
	if len(tr.taken) == 0 {
		t.Error("the rival did not get the lock")
	}
	if strings.Contains(metrics, "\ntenure_holder_fenced_total 0\n") || strings.Contains(metrics, "\ntenure_holder_scheduler_delay_seconds 0") {
		t.Errorf("the metrics show no closed gate or no delay:\n%s", metrics)
	}
	for _, want := range []string{"]  goroutines wait too long for a CPU", "n0: goroutines wait too long for a CPU.*scheduler_delay=[1-9]", "gates closed"} {
		if !regexp.MustCompile(want).Match(tr.log.Bytes()) {
			t.Errorf("the log lacks %q:\n%s", want, &tr.log)
		}
	}
}

func statusOf(t *testing.T, n *node.Node) httpapi.Status {
	api := must[*httpapi.Client](t)(httpapi.NewClient(n.Addr()))
	defer api.Close()
	return must[httpapi.Status](t)(api.Status(t.Context()))
}

func TestThousandHoldersConnect(t *testing.T) {
	longtest.Require(t)
	var r replica
	r.Dir = t.TempDir()
	for i := range 3 {
		r.Peers = append(r.Peers, node.Peer{ID: fmt.Sprint("n", i), Addr: freeport.For(t)})
	}
	for i := range r.Peers {
		n := must[*node.Node](t)(r.openNode(t.Context(), i, nil))
		t.Cleanup(func() { _ = n.Close() })
	}
	var held []context.Context
	for i := range 1000 {
		c := must[*client.Client](t)(r.dial())
		h := must[*holder.Holder](t)(holder.New(holder.Config{Store: c, Replica: "idle"}))
		t.Cleanup(func() {
			_ = h.Close(t.Context())
			_ = c.Close()
		})
		held = append(held, must[*holder.Lease](t)(h.Acquire(t.Context(), fmt.Sprint(i))).Context())
	}
	time.Sleep(holder.DefaultTTL)
	for _, ctx := range held {
		if err := context.Cause(ctx); err != nil {
			t.Fatal(err)
		}
	}
}

func TestFrozenBusyHolderFailsOver(t *testing.T) {
	longtest.Require(t)
	t.Parallel()
	tr := begin(t, "127.0.0.1", replica{Role: asClient, Busy: time.Hour})
	time.Sleep(holder.DefaultTTL + time.Second)
	if len(tr.taken) > 0 {
		t.Fatal("the rival got the lock before the freeze")
	}
	for _, n := range tr.nodes {
		if starved := statusOf(t, n).StarvedHolders; len(starved) != 1 || !strings.HasPrefix(starved[0], "busy/") {
			t.Errorf("the status of %s has the starved holders %q", n.Addr(), starved)
		}
	}
	if err := tr.process.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	frozen := time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), holder.DefaultTTL+2*time.Second) // and the rival's two commits
	defer cancel()
	select {
	case taken := <-tr.taken:
		t.Logf("the failover took %v", taken.Sub(frozen))
	case <-ctx.Done():
		t.Error("the rival did not get the lock within a TTL")
	}
}
