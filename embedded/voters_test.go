package embedded_test

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/embedded"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/wire/wiretest"
	"example.com/tenure/node"
)

func TestInvalidVoters(t *testing.T) {
	local := []string{"127.0.0.1:1"}
	for want, cfg := range map[string]embedded.Config{
		"voters.name":       {Voters: &embedded.Voters{Name: "a/b", Seeds: local}},
		"voters.count 4":    {Voters: &embedded.Voters{Name: "a", Seeds: local, Count: 4}},
		"voters.domain":     {Voters: &embedded.Voters{Name: "a", Seeds: local, Domain: "a\nb"}},
		`seeds "peers"`:     {Voters: &embedded.Voters{Name: "a", Seeds: []string{"peers"}}},
		"Voters.Insecure":   {Voters: &embedded.Voters{Name: "a", Seeds: []string{"peers:1"}}},
		"has Peers, Join":   {Voters: &embedded.Voters{Name: "a", Seeds: local}, Node: node.Config{Join: local[0]}},
		"a failure domain":  {Voters: &embedded.Voters{Name: "a", Seeds: []string{""}, Domain: "zone"}},
		"voters.seeds none": {Voters: &embedded.Voters{Name: "a", Seeds: []string{""}, Insecure: true}, Node: node.Config{Listen: ":1"}},
	} {
		if _, err := embedded.Open(t.Context(), cfg); !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestAReplicaRunsAloneAndThenWithSeeds(t *testing.T) {
	t.Parallel()
	cfg := embedded.Config{Voters: &embedded.Voters{Name: "a"}, Node: node.Config{Listen: freeport.For(t), Dir: t.TempDir()}}
	var log *bytes.Buffer
	run := func() uint64 {
		log = new(bytes.Buffer)
		cfg.Node.Logger = hclog.New(&hclog.LoggerOptions{Output: log, Level: hclog.Warn})
		r, err := embedded.Open(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		for deadline := time.Now().Add(time.Minute); r.Ready() != nil; time.Sleep(20 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatal(r.Ready())
			}
		}
		lease, err := r.Holder().Acquire(t.Context(), "key")
		if r.Recover(t.Context()) == nil {
			t.Error("a working cluster was recovered")
		}
		if err := errors.Join(err, r.Init(t.Context()), r.Close()); err != nil {
			t.Fatal(err)
		}
		return lease.Epoch()
	}
	alone := run()
	if !strings.Contains(log.String(), "runs alone") {
		t.Errorf("no warning in: %s", log)
	}
	cfg.Voters.Seeds = []string{cfg.Node.Listen}
	if seated := run(); seated != alone+1 {
		t.Errorf("epoch %d followed %d, so the cluster is another one", seated, alone)
	}
	cfg.Voters.Seeds = nil
	if _, err := embedded.Open(t.Context(), cfg); !errors.Is(err, tenure.ErrInvalid) {
		t.Errorf("without its seeds: %v", err)
	}
}

func TestTooLongATTLIsNotReady(t *testing.T) {
	for name, seeds := range map[string][]string{"fixed": nil, "seats": {"127.0.0.1:1"}} {
		dir := t.TempDir()
		synctest.Test(t, func(t *testing.T) {
			r, err := embedded.Open(t.Context(), embedded.Config{
				Voters: &embedded.Voters{Name: "a", Seeds: seeds},
				Node:   node.Config{Dir: dir, LargestTTL: time.Second, Network: wiretest.NewNet().Host("127.0.0.1"), Logger: hclog.NewNullLogger()},
				Holder: holder.Config{Clock: tenure.MonotonicClock()},
			})
			if err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			initErr := r.Init(ctx)
			time.Sleep(10 * time.Second)
			if err := r.Ready(); err == nil || !strings.Contains(err.Error(), "lower Holder.TTL, or run 'tenure cluster --largest-ttl 10s'") {
				t.Errorf("%s: got %v after %v", name, err, initErr)
			}
			r.Close()
			time.Sleep(time.Minute) // for closing connections
		})
	}
}

func TestAReplicaRunsAloneOnAFreePort(t *testing.T) {
	t.Parallel()
	r, err := embedded.Open(t.Context(), embedded.Config{
		Voters: &embedded.Voters{Name: "a"}, Node: node.Config{Listen: "127.0.0.1:0", Dir: t.TempDir(), Logger: hclog.NewNullLogger()},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if _, err := r.Holder().Acquire(t.Context(), "key"); err != nil {
		t.Error(err)
	}
}
