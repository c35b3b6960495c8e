package deploy

import (
	"context"
	"fmt"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"example.com/tenure/embedded"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/metrics"
	"example.com/tenure/node"
)

type voter struct {
	Peers []node.Peer
	Dir   string
}

func (v voter) config() (embedded.Config, error) {
	return embedded.Config{
		Node:   node.Config{ID: v.Peers[0].ID, Listen: v.Peers[0].Addr, Peers: v.Peers, Dir: v.Dir, Logger: hclog.NewNullLogger()},
		Holder: holder.Config{TTL: 3 * time.Second},
	}, nil
}

var launcher *embedded.Launcher[voter]

func TestMain(m *testing.M) {
	launcher = embedded.MainWith(voter.config)
	m.Run()
}

// A program that registers its replica as the manual says gets the alerts of the holder and of
// the node when its cluster loses the majority.
func TestAlertsOfAnEmbeddedReplica(t *testing.T) {
	longtest.Require(t)
	inProcess := func(ctx context.Context, v voter) (*embedded.Replica, error) {
		cfg, _ := v.config()
		return embedded.Open(ctx, cfg)
	}
	for name, open := range map[string]func(context.Context, voter) (*embedded.Replica, error){"process": inProcess, "child": launcher.Open} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			peers := []node.Peer{{ID: "r1", Addr: freeport.For(t)}, {ID: "r2", Addr: freeport.For(t)}}
			other, err := node.Open(ctx, node.Config{ID: "r2", Listen: peers[1].Addr, Peers: peers, Storage: node.MemoryStorage()})
			if err != nil {
				t.Fatal(err)
			}
			defer other.Close()
			r, err := open(ctx, voter{peers, t.TempDir()})
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			registry := prometheus.NewRegistry()
			registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), metrics.Collect(r))
			server := httptest.NewServer(promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
			defer server.Close()
			addr := startPrometheus(t, fmt.Sprintf("  - {job_name: app, static_configs: [{targets: [%q]}]}\n", server.Listener.Addr()))
			await := func(alert string) {
				for !firingAt(addr)["app"][alert] {
					if ctx.Err() != nil {
						t.Fatalf("%s does not fire, but these do: %v", alert, firingAt(addr))
					}
					time.Sleep(200 * time.Millisecond)
				}
			}
			if _, err := r.Holder().Acquire(ctx, "key"); err != nil {
				t.Fatal(err)
			}
			other.Close()
			await("TenureGatesClosed")
			await("TenureLeaseNearlyLost")
			await("TenureNoLeader")
		})
	}
}
