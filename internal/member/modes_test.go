package member_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/embedded"
	"example.com/tenure/holder"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/seats"
	"example.com/tenure/internal/wire/wiretest"
	"example.com/tenure/node"
	"example.com/tenure/service"
)

// A starter runs a replica named "app" until ctx is cancelled.
type starter func(ctx context.Context, network node.Network) error

func embed(voters *embedded.Voters, cfg node.Config, ttl time.Duration) starter {
	return func(ctx context.Context, network node.Network) error {
		if voters != nil {
			voters.Name = "app"
		}
		cfg.Network = network
		cfg.ElectionTimeout = node.MinElectionTimeout
		cfg.Logger = hclog.NewNullLogger()
		r, err := embedded.Open(ctx, embedded.Config{Voters: voters, Node: cfg, Holder: holder.Config{TTL: ttl}})
		if err != nil {
			return err
		}
		<-ctx.Done()
		return r.Close()
	}
}

func serve(o service.Options) starter {
	return func(ctx context.Context, network node.Network) error {
		o.HTTP = "127.0.0.1:0"
		o.Network = network
		o.ConfigureNode = func(cfg *node.Config) { cfg.ElectionTimeout = node.MinElectionTimeout }
		o.Logger = hclog.NewNullLogger()
		r, err := service.Start(ctx, "app", &o)
		if err != nil {
			return err
		}
		<-ctx.Done()
		return r.Close()
	}
}

const seed = "127.0.0.1:1"

var (
	seeds = []string{seed}
	peers = []node.Peer{{ID: "r1", Addr: seed}}
)

// These defaults are released, including those in which the two packages differ.
func TestDefaultsOfEachMode(t *testing.T) {
	derivedID := seats.DefaultID(seed)
	for name, want := range map[string]struct {
		start         starter
		addr, id, dir string
		largestTTL    time.Duration
		seats         bool
	}{
		"embedded alone":    {embed(&embedded.Voters{}, node.Config{}, 0), "127.0.0.1:7400", "r1", "app-data", 30 * time.Second, false},
		"embedded fixed":    {embed(nil, node.Config{ID: "r1", Listen: seed, Peers: peers, Dir: "d"}, 0), seed, "r1", "d", 5 * time.Minute, false},
		"embedded seats":    {embed(&embedded.Voters{Seeds: seeds}, node.Config{}, 0), seed, derivedID, "app-data", 30 * time.Second, true},
		"embedded long TTL": {embed(&embedded.Voters{}, node.Config{Listen: seed}, time.Minute), seed, "r1", "app-data", time.Minute, false},
		"service alone":     {serve(service.Options{}), "127.0.0.1:7501", "r1", "app-data/node-r1", 5 * time.Minute, false},
		"service fixed":     {serve(service.Options{Peers: peers}), seed, "r1", "app-data/node-r1", 5 * time.Minute, false},
		"service seats":     {serve(service.Options{Seeds: seeds, TTL: time.Minute}), seed, derivedID, "app-data/node-" + derivedID, time.Minute, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			network := wiretest.NewNet().Host("127.0.0.1")
			ctx, stop := context.WithTimeout(t.Context(), time.Minute)
			exited := make(chan error)
			go func() { exited <- want.start(ctx, network) }()
			api := httpapi.ClientAt(seats.NewHTTPClient(node.Config{Network: network}), want.addr)
			var got httpapi.Status
			for got.LargestTTLMillis == 0 && ctx.Err() == nil {
				time.Sleep(20 * time.Millisecond)
				if want.seats {
					api.Init(ctx)
				}
				got, _ = api.Status(ctx)
			}
			stop()
			err := <-exited
			if got.ID != want.id || got.LargestTTLMillis != want.largestTTL.Milliseconds() || (got.Seats != nil) != want.seats || !seats.HasNode(want.dir) {
				t.Errorf("got %+v, %v; want %+v", got, err, want)
			}
		})
	}
}

func TestErrorsOfEachMode(t *testing.T) {
	t.Chdir(t.TempDir())
	used := filepath.Join("used", "node-r1")
	if err := os.MkdirAll(filepath.Join(used, "seats.json"), 0o700); err != nil {
		t.Fatal(err)
	}
	voters := func(v embedded.Voters, cfg node.Config) starter { return embed(&v, cfg, 0) }
	for i, test := range []struct {
		start starter
		want  string
	}{
		{voters(embedded.Voters{Seeds: []string{"peers"}}, node.Config{}), `invalid voters.seeds "peers": must be HOST:PORT with a port from 1 to 65535`},
		{serve(service.Options{Seeds: []string{"peers"}}), `invalid --seeds "peers": must be HOST:PORT with a port from 1 to 65535`},
		{voters(embedded.Voters{Seeds: seeds, Count: 4}, node.Config{}), `invalid voters.count 4: must be 3 or 5`},
		{serve(service.Options{Seeds: seeds, Voters: 4}), `invalid --voters 4: must be 3 or 5`},
		{voters(embedded.Voters{Seeds: seeds, Domain: "a\nb"}, node.Config{}), `invalid voters.domain "a\nb": must be at most 64 bytes of UTF-8 without control characters`},
		{serve(service.Options{Seeds: seeds, Domain: "a\nb"}), `invalid --failure-domain "a\nb": must be at most 64 bytes of UTF-8 without control characters`},
		{voters(embedded.Voters{Seeds: seeds}, node.Config{Peers: peers}), `invalid voters set: must be nil if the node has Peers, Join, Nonvoter or Storage`},
		{serve(service.Options{Seeds: seeds, Peers: peers}), `--seeds and --voters cannot be combined with --peers or --cluster: the replicas either choose their voters or have fixed ones`},
		{voters(embedded.Voters{Seeds: []string{"https://" + seed}}, node.Config{}), `invalid node.tls nil: must be set, because a seed starts with https`},
		{serve(service.Options{Seeds: []string{"https://" + seed}}), `invalid --seeds "https://127.0.0.1:1": must be an address without https: or set --tls-cert, --tls-key and --tls-ca`},
		{voters(embedded.Voters{Seeds: seeds}, node.Config{Listen: ":1"}), `invalid listen ":1": must be on loopback without TLS: set Node.TLS, or Voters.Insecure in a private network`},
		{serve(service.Options{Seeds: seeds, NodeListen: ":1"}), `invalid --node-listen ":1": must be a loopback address without TLS: set --tls-cert, --tls-key and --tls-ca, or --insecure-listen-beyond-loopback`},
		{voters(embedded.Voters{Seeds: seeds}, node.Config{Advertise: "localhost"}), `invalid advertise "localhost": must be HOST:PORT that other nodes can reach`},
		{serve(service.Options{Seeds: seeds, NodeAdvertise: "localhost"}), `invalid --node-advertise "localhost": must be HOST:PORT with a port from 1 to 65535`},
		{voters(embedded.Voters{Domain: "zone"}, node.Config{}), `invalid voters.seeds none: must be at least one HOST:PORT for a replica with a failure domain, or each replica would own every key`},
		{serve(service.Options{Domain: "zone"}), `invalid --seeds "": must be at least one HOST:PORT for a replica with --failure-domain, or each replica would run alone`},
		{voters(embedded.Voters{Insecure: true}, node.Config{Listen: ":1"}), `invalid voters.seeds none: must be at least one HOST:PORT for a replica beyond loopback`},
		{serve(service.Options{Seeds: []string{""}, Insecure: true, NodeListen: ":1"}), `invalid --seeds "": must be at least one HOST:PORT for a replica beyond loopback; to run alone, omit the flag and TENURE_SEEDS`},
		{voters(embedded.Voters{}, node.Config{Dir: used}), `invalid voters.seeds none: must be at least one HOST:PORT, because used/node-r1 belongs to a cluster with seeds`},
		{serve(service.Options{Data: "used"}), `invalid --seeds "": must be at least one HOST:PORT, because used/node-r1 belongs to a cluster with seeds`},
	} {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		err := test.start(ctx, wiretest.NewNet().Host("127.0.0.1"))
		cancel()
		if got, _, _ := strings.Cut(fmt.Sprint(err), " (--"); got != test.want {
			t.Errorf("case %d: got %s", i, got)
		}
	}
}
