package service

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/keyspace"
	"example.com/tenure/node"
)

// A faultyBackend can be down or full, and counts sweeps.
type faultyBackend struct {
	durable.Backend
	down, full atomic.Bool
	sweeps     atomic.Int32
	sweepTime  time.Duration
}

func (b *faultyBackend) Head(ctx context.Context, id string) ([]byte, string, error) {
	if b.down.Load() {
		return nil, "", fmt.Errorf("connection refused: %w", context.Canceled) // which is not retried
	}
	return b.Backend.Head(ctx, id)
}

func (b *faultyBackend) Put(ctx context.Context, id, name string, data []byte) error {
	if b.full.Load() {
		return fmt.Errorf("%w: %w", errDiskFull, context.Canceled)
	}
	return b.Backend.Put(ctx, id, name, data)
}

func (b *faultyBackend) IDs(ctx context.Context) iter.Seq2[string, error] {
	b.sweeps.Add(1)
	sleep(ctx, b.sweepTime)
	return b.Backend.IDs(ctx)
}

func TestStoreOutageAtStartup(t *testing.T) {
	s := newSite(t, 1)
	backend := &faultyBackend{Backend: durable.Dir(filepath.Join(s.dir, "store"))}
	backend.down.Store(true)
	backend.full.Store(true)
	var closed atomic.Bool
	voter := s.start("r1", func(p *process) {
		p.options.Store = "test://app:s3cret@db/tally"
		p.options.Schemes = durable.Schemes{"test": func(context.Context, string) (durable.Backend, func() error, error) {
			return backend, func() error { closed.Store(true); return nil }, nil
		}}
	})
	voter.awaitAdmin("/readyz", http.StatusServiceUnavailable, "waiting for the store: --store test://db/tally")
	voter.awaitLog("connection refused")
	backend.down.Store(false)
	voter.awaitAdmin("/readyz", http.StatusServiceUnavailable, errDiskFull.Error())

	// The only voter's node serves a replica whose store works.
	other := s.ready([]string{"r2"})[0]
	other.count(1)
	backend.full.Store(false)
	voter.awaitReady()
	must(t, other.stop())
	voter.count(2)
	must(t, voter.stop())
	if strings.Contains(voter.log.String(), "s3cret") || !closed.Load() {
		t.Errorf("the password was logged, or the backend is still open (closed: %t)", closed.Load())
	}
}

func TestWrongStoreAtStartup(t *testing.T) {
	s := newSite(t, 1)
	first := s.ready([]string{"r1"})[0]
	first.count(1)
	must(t, first.stop())

	// The volume is missing at first.
	store := first.options.Store
	must(t, os.Rename(store, store+".away"))
	again := s.start("r1")
	again.awaitAdmin("/readyz", http.StatusServiceUnavailable, durable.ErrWrongStore.Error())
	again.awaitLog(store)
	must(t, os.Rename(store+".away", store))
	again.awaitReady()
	again.count(2)

	own := s.start("r2", func(p *process) { p.options.Store = "" })
	own.awaitLog(durable.ErrWrongStore.Error())
	if err := own.stop(); !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "waiting for the store") {
		t.Errorf("exited with %v", err)
	}
}

func TestChangedIdentityEndsTheReplica(t *testing.T) {
	s := newSite(t, 1)
	n, err := node.Open(t.Context(), node.Config{ID: "r1", Listen: s.peers[0].Addr, Peers: s.peers, Storage: node.MemoryStorage()})
	must(t, err)
	t.Cleanup(func() { n.Close() })
	p := s.ready([]string{"r2"}, func(p *process) { p.options.ShutdownDelay, p.options.ShutdownTimeout = time.Hour, 2*time.Hour })[0]
	p.count(1)
	// This is what 'tenure data adopt' leaves behind if it runs while the replica is paused.
	cluster, marks := s.dial(), keys.Fleet("tally").Prefix(keys.Store)
	page, err := cluster.List(t.Context(), tenure.Listing{Prefix: marks})
	must(t, err)
	must(t, keyspace.Mark(t.Context(), cluster, "tally", marks+"ANOTHER"))
	must(t, keyspace.Unmark(t.Context(), cluster, "tally", page.Views[0].Record.Key))
	if err := p.wait(); !errors.Is(err, errStoreChanged) || !errors.Is(err, durable.ErrWrongStore) {
		t.Errorf("exited with %v", err)
	}
}

func TestOneSweepPerDay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		clock := tenure.MonotonicClock()
		cluster := holdertest.NewStore(clock)
		backend := &faultyBackend{Backend: durable.Dir(t.TempDir()), sweepTime: 2 * time.Second}
		var log logBuffer
		s := sweeper{durable.New(backend), "f/sweep", holder.Config{
			Store: cluster, Replica: "r", Clock: clock, TTL: time.Minute, Logger: hclog.New(&hclog.LoggerOptions{Output: &log}),
		}}
		must(t, s.store.Bind(t.Context(), cluster, "f"))
		backend.sweeps.Store(0)
		run := func(d time.Duration, want int32) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			var replicas sync.WaitGroup
			for range 3 {
				replicas.Go(func() { s.run(ctx) })
			}
			replicas.Wait()
			if backend.sweeps.Load() != want {
				t.Fatalf("%d sweeps, want %d\n%s", backend.sweeps.Load(), want, &log)
			}
		}
		run(time.Second, 1) // interrupted, so it does not count
		run(time.Hour, 2)
		for range 23 { // restarts do not repeat it
			run(time.Hour, 2)
		}
		run(time.Hour, 3) // or postpone it
		run(48*time.Hour, 5)
		if log.String() != "" {
			t.Errorf("logged %s", &log)
		}
		backend.down.Store(true)
		run(24*time.Hour, 5)
		backend.down.Store(false)
		run(time.Hour, 6)
		if page, err := cluster.List(t.Context(), tenure.Listing{Prefix: s.key}); err != nil || len(page.Views) > 0 || !strings.Contains(log.String(), "connection refused") {
			t.Errorf("records %v, %v; log %s", page.Views, err, &log)
		}
	})
}

func TestDefaultStoreOpensInAnyDataDirectory(t *testing.T) {
	data := t.TempDir() + "/<draft> -- # $one"
	p := newSite(t, 1).ready([]string{"r1"}, func(p *process) { p.options.Data, p.options.Store = data, "" })[0]
	p.awaitLog(data + "/store")
	must(t, p.stop())
}
