//go:build load

package running_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

// These tests load replicas in separate processes, in real time. See .ci/checks/running.

const tenants = 60

type replicaConfig struct {
	ID, Addr   string
	Peers      []node.Peer
	MaxRunning int
}

type replicaCounts struct {
	Term, Opens uint64
	Delay       time.Duration // the longest wait for the CPU since the previous counts
}

func must[V any](value V, err error) V {
	if err != nil {
		panic(err)
	}
	return value
}

func TestMain(m *testing.M) {
	var c replicaConfig
	if json.Unmarshal([]byte(os.Getenv("LOAD_REPLICA")), &c) != nil {
		os.Exit(m.Run())
	}
	ctx := context.Background()
	own := c.Peers[slices.IndexFunc(c.Peers, func(p node.Peer) bool { return p.ID == c.ID })]
	n := must(node.Open(ctx, node.Config{ID: c.ID, Listen: own.Addr, Peers: c.Peers, Storage: node.MemoryStorage()}))
	var opens atomic.Uint64
	f := must(fleet.Join(ctx, fleet.Config[int]{
		Name: "load", Cluster: n, Replica: c.ID, Addr: c.Addr, TTL: 3 * time.Second, MaxRunning: c.MaxRunning, Quiet: time.Hour,
		Open: func(context.Context, string, *holder.Lease) (int, error) { opens.Add(1); return 0, nil },
	}))
	var delay atomic.Int64
	go func() {
		for {
			due := time.Now().Add(20 * time.Millisecond)
			time.Sleep(time.Until(due))
			runtime.Gosched()
			delay.Store(max(delay.Load(), int64(time.Since(due))))
		}
	}()
	mux := http.NewServeMux()
	mux.Handle("/t/{tenant}/{sleep}/{compute}", f.Handle(fleet.PathValue("tenant"), func(_ http.ResponseWriter, r *http.Request, _ int) error {
		time.Sleep(must(time.ParseDuration(r.PathValue("sleep"))))
		for end := time.Now().Add(must(time.ParseDuration(r.PathValue("compute")))); time.Now().Before(end); {
		}
		return nil
	}))
	mux.HandleFunc("/counts", func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(replicaCounts{n.Status().Term, opens.Load(), time.Duration(delay.Swap(0))})
	})
	go http.Serve(f.Listener(must(net.Listen("tcp", c.Addr))), mux)
	fmt.Println("ready")
	_, _ = io.Copy(io.Discard, os.Stdin)
}

// A cluster is the addresses of replicas that embed a node and have one CPU each.
type cluster []string

var client = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 4096}}

func start(t testing.TB, replicas, maxRunning int) (c cluster) {
	var peers []node.Peer
	for i := range replicas {
		peers, c = append(peers, node.Peer{ID: fmt.Sprint("r", i), Addr: freeport.For(t)}), append(c, freeport.For(t))
	}
	var outputs []io.Reader
	for i, p := range peers {
		cmd := exec.Command(os.Args[0])
		cmd.Env = append(os.Environ(), "GOMAXPROCS=1", "LOAD_REPLICA="+string(must(json.Marshal(replicaConfig{p.ID, c[i], peers, maxRunning}))))
		cmd.Stderr = os.Stderr
		must(cmd.StdinPipe()) // the replica exits with this process
		outputs = append(outputs, must(cmd.StdoutPipe()))
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	}
	for _, output := range outputs {
		must(bufio.NewReader(output).ReadString('\n'))
	}
	time.Sleep(time.Second)
	for i := range tenants {
		if !get(t.Context(), c[0], i, "0/0") {
			t.Fatalf("tenant %d is not served", i)
		}
	}
	t.Cleanup(client.CloseIdleConnections)
	return c
}

func get(ctx context.Context, addr string, tenant int, work string) bool {
	response, err := client.Do(must(http.NewRequestWithContext(ctx, "GET", fmt.Sprintf("http://%s/t/%d/%s", addr, tenant%tenants, work), nil)))
	if err != nil {
		return false
	}
	defer response.Body.Close()
	_, _ = io.Copy(io.Discard, response.Body)
	return response.StatusCode == http.StatusOK
}

func (c cluster) counts() (total replicaCounts) {
	for _, addr := range c {
		var one replicaCounts
		response := must(client.Get("http://" + addr + "/counts"))
		must(0, json.NewDecoder(response.Body).Decode(&one))
		response.Body.Close()
		total = replicaCounts{max(total.Term, one.Term), total.Opens + one.Opens, max(total.Delay, one.Delay)}
	}
	return total
}

// warmUp is the time for opening the connections and for raising the limit.
const warmUp = 2 * time.Second

// rates are successful requests per second, with and without the warm-up.
type rates struct{ overall, sustained float64 }

// load sends requests for the time d. work is "SLEEP/COMPUTE".
func (c cluster) load(conns int, work string, d time.Duration) rates {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	var served atomic.Int64
	var clients sync.WaitGroup
	for i := range conns {
		clients.Go(func() {
			for n := i / len(c); ctx.Err() == nil; n++ {
				if get(ctx, c[i%len(c)], n, work) {
					served.Add(1)
				}
			}
		})
	}
	end, _ := ctx.Deadline()
	time.Sleep(time.Until(end.Add(warmUp - d)))
	early, remaining := served.Load(), time.Until(end)
	clients.Wait()
	return rates{float64(served.Load()) / d.Seconds(), float64(served.Load()-early) / remaining.Seconds()}
}

// disrupts loads three replicas, and reports whether that caused an election, and a fence.
func disrupts(t *testing.T, maxRunning int, loads map[string]int) (elected, fenced bool) {
	c := start(t, 3, maxRunning)
	before := c.counts()
	var all sync.WaitGroup
	for work, conns := range loads {
		all.Go(func() {
			t.Logf("%d connections, %s: %.0f requests per second", conns, work, c.load(conns, work, 10*time.Second).overall)
		})
	}
	all.Wait()
	time.Sleep(2 * time.Second)
	after := c.counts()
	t.Logf("%d new terms, %d reopenings, longest scheduler delay %v", after.Term-before.Term, after.Opens-before.Opens, after.Delay.Round(time.Millisecond))
	return after.Term != before.Term, after.Opens != before.Opens
}

func TestLoadCausesNoElectionOrFence(t *testing.T) {
	t.Run("control without a limit", func(t *testing.T) {
		if elected, fenced := disrupts(t, 0, map[string]int{"0/5ms": 1500}); !elected && !fenced {
			t.Error("inconclusive: this load is harmless without a limit")
		}
	})
	for name, c := range map[string]struct {
		maxRunning int
		loads      map[string]int
	}{
		"fixed":               {32, map[string]int{"0/5ms": 1500}},
		"compute":             {fleet.AutoRunning, map[string]int{"0/5ms": 1500}},
		"compute for long":    {fleet.AutoRunning, map[string]int{"0/200ms": 600}},
		"compute briefly":     {fleet.AutoRunning, map[string]int{"0/300us": 1500}},
		"read, then compute":  {fleet.AutoRunning, map[string]int{"100ms/5ms": 1500}},
		"cheap and expensive": {fleet.AutoRunning, map[string]int{"0/0": 600, "100ms/5ms": 900}},
		"mixed":               {fleet.AutoRunning, map[string]int{"500ms/0": 1000, "30ms/5ms": 600}},
	} {
		t.Run(name, func(t *testing.T) {
			if elected, fenced := disrupts(t, c.maxRunning, c.loads); elected || fenced {
				t.Error("the load caused an election or a fence")
			}
		})
	}
}

// AutoRunning does not slow cheap requests down, because most of their cost arises before the
// limit. For a thousand of them that wait and then saturate the CPU, docs/operations/monitoring.md
// allows an occasional election, but no fence. About one run in four has an election, so this test
// fails if six runs in a row have one.
func TestLoadOfCheapRequestsCausesNoFence(t *testing.T) {
	const runs = 6
	elected := true
	for run := 0; elected && run < runs; run++ {
		t.Run(fmt.Sprint("run ", run), func(t *testing.T) {
			var fenced bool
			elected, fenced = disrupts(t, fleet.AutoRunning, map[string]int{"100ms/300us": 1500})
			if fenced {
				t.Error("the load caused a fence")
			}
		})
	}
	if elected {
		t.Errorf("the load caused an election in each of %d runs", runs)
	}
}

// BenchmarkLoadThatWaits compares AutoRunning with no limit. The load saturates the CPU,
// and single runs differ by up to 20%, so it compares the totals of alternating runs. It
// fails below 90% of the sustained rate.
// TestAutoDoesNotThrottleWaitingCalls checks the same load in virtual time.
func BenchmarkLoadThatWaits(b *testing.B) {
	const rounds = 10
	overall, sustained := map[int]float64{}, map[int]float64{}
	for range rounds {
		for _, maxRunning := range []int{0, fleet.AutoRunning} {
			b.Run(fmt.Sprint("MaxRunning=", maxRunning), func(b *testing.B) {
				r := start(b, 1, maxRunning).load(2000, "100ms/0", 8*time.Second)
				b.ReportMetric(r.overall, "overall/s")
				b.ReportMetric(r.sustained, "sustained/s")
				overall[maxRunning] += r.overall
				sustained[maxRunning] += r.sustained
			})
		}
	}
	b.Logf("AutoRunning keeps %.1f%% of the sustained rate, and %.1f%% including the first %v",
		100*sustained[fleet.AutoRunning]/sustained[0], 100*overall[fleet.AutoRunning]/overall[0], warmUp)
	if ratio := sustained[fleet.AutoRunning] / sustained[0]; !(ratio >= 0.9) { // also without any result
		b.Errorf("AutoRunning keeps %.1f%% of the sustained rate, want at least 90%%", 100*ratio)
	}
}
