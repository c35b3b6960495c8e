//go:build upgrade

package httpproxy_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

var binaries = flag.String("binaries", "", "directory with testdata/echo built as 'previous' and 'current'")

// During a rolling upgrade and a rollback, current replicas fail no request.
// Run it with .ci/checks/forwarding-upgrade.
func TestRollingUpgrade(t *testing.T) {
	s, cluster := newService(t), freeport.For(t)
	n := must(node.Open(t.Context(), node.Config{ID: "n1", Listen: cluster, Peers: []node.Peer{{ID: "n1", Addr: cluster}}, Storage: node.MemoryStorage()}))
	defer n.Close()
	var balancer sync.RWMutex // guards addrs, and is held during a request
	var addrs []string
	var stops []func() error
	start := func(release string, i int) {
		cmd := exec.CommandContext(t.Context(), filepath.Join(*binaries, release), cluster, fmt.Sprint("r", i), release)
		cmd.Stderr = os.Stderr
		in, out := must(cmd.StdinPipe()), must(cmd.StdoutPipe())
		var addr string
		must(fmt.Fscanln(must(out, cmd.Start()), &addr))
		t.Cleanup(func() { cmd.Wait() }) // the context kills it, but only while this process lives
		balancer.Lock()
		defer balancer.Unlock()
		addrs, stops = append(addrs, addr), append(stops, func() error { in.Close(); return cmd.Wait() })
	}
	for i := range 3 {
		start("previous", i)
	}
	var done atomic.Bool
	var requests atomic.Int64
	var load sync.WaitGroup
	defer load.Wait()
	defer done.Store(true)
	for range 4 {
		load.Go(func() {
			for !done.Load() {
				body := fmt.Sprint(requests.Add(1), ".")
				balancer.RLock()
				got := s.send("POST", fmt.Sprintf("http://%s/t%d", addrs[rand.IntN(len(addrs))], rand.IntN(30)), body)
				balancer.RUnlock()
				// Only 5a35312 has this message. It can reuse a connection that an exiting owner closes.
				if strings.HasPrefix(got, "503 unavailable (may have been applied): the request was passed on to") {
					t.Log(got)
					continue
				}
				s.want(got, "200 "+body)
			}
		})
	}
	for step, release := range []string{"current", "current", "current", "previous", "previous", "previous"} {
		before := requests.Load()
		s.await("requests are served", func() bool { return requests.Load() > before+500 })
		balancer.Lock()
		addrs = addrs[1:]
		balancer.Unlock()
		if err := stops[step](); err != nil {
			t.Fatal(err)
		}
		start(release, step%3)
	}
	t.Logf("%d requests", requests.Load())
}
