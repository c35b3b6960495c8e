package node_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/node"
)

// A faultyDisk is a storage whose writes fail, panic or hang when a test says.
type faultyDisk struct {
	inner node.Storage

	mu    sync.Mutex
	fault func() error // of a write; nil is none
}

func newFaultyDisk() *faultyDisk { return &faultyDisk{inner: node.MemoryStorage()} }

func (d *faultyDisk) break_(fault func() error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.fault = fault
}

func (d *faultyDisk) write() error {
	d.mu.Lock()
	fault := d.fault
	d.mu.Unlock()
	if fault == nil {
		return nil
	}
	return fault()
}

// Open implements [node.Storage].
func (d *faultyDisk) Open() (node.Stores, error) {
	stores, err := d.inner.Open()
	stores.Log = faultyLog{stores.Log, d}
	stores.Stable = faultyStable{stores.Stable, d}
	return stores, err
}

type faultyLog struct {
	raft.LogStore
	disk *faultyDisk
}

func (l faultyLog) StoreLog(log *raft.Log) error { return l.StoreLogs([]*raft.Log{log}) }

func (l faultyLog) StoreLogs(logs []*raft.Log) error {
	if err := l.disk.write(); err != nil {
		return err
	}
	return l.LogStore.StoreLogs(logs)
}

type faultyStable struct {
	raft.StableStore
	disk *faultyDisk
}

func (s faultyStable) Set(key, value []byte) error {
	if err := s.disk.write(); err != nil {
		return err
	}
	return s.StableStore.Set(key, value)
}

// Nodes that can open no file when they have just agreed on a cluster take part in it as
// soon as they can.
func TestBootstrapWithoutFiles(t *testing.T) {
	t.Parallel()
	var lacks atomic.Int64
	c := newClusterWith(t, 3, func(cfg *node.Config) { cfg.Dir, cfg.Storage = "", scarce{node.MemoryStorage(), &lacks} })
	c.ready()
	if lacks.Load() == 0 {
		t.Error("no snapshots were listed")
	}
}

// scarce is a storage that can't list its snapshots the second to the fourth time: the
// first is when the node is opened.
type scarce struct {
	node.Storage
	lacks *atomic.Int64
}

func (s scarce) Open() (node.Stores, error) {
	stores, err := s.Storage.Open()
	stores.Snapshots = &scarceSnapshots{SnapshotStore: stores.Snapshots, lacks: s.lacks}
	return stores, err
}

type scarceSnapshots struct {
	raft.SnapshotStore
	listed atomic.Int64
	lacks  *atomic.Int64
}

func (s *scarceSnapshots) List() ([]*raft.SnapshotMeta, error) {
	if n := s.listed.Add(1); n > 1 && n < 5 {
		s.lacks.Add(1)
		return nil, fmt.Errorf("open the snapshots: %w", syscall.EMFILE)
	}
	return s.SnapshotStore.List()
}

// A node whose disk fails, fills up or panics stops; its host goes on, and so does
// the cluster.
func TestBrokenDisk(t *testing.T) {
	t.Parallel()
	faults := map[string]struct {
		fault func() error
		err   string // part of what Err says
	}{
		"fails":  {func() error { return errors.New("input/output error") }, "input/output error"},
		"full":   {func() error { return errors.New("no space left on device") }, "no space left on device"},
		"panics": {func() error { panic("a page fault, so to speak") }, "a page fault"},
	}
	for name, f := range faults {
		for _, role := range []string{"leader", "follower"} {
			t.Run(name+" on the "+role, func(t *testing.T) {
				t.Parallel()
				testBrokenDisk(t, role == "leader", f.fault, f.err)
			})
		}
	}
}

func testBrokenDisk(t *testing.T, onLeader bool, fault func() error, want string) {
	disks := map[string]*faultyDisk{"n1": newFaultyDisk(), "n2": newFaultyDisk(), "n3": newFaultyDisk()}
	c := newClusterWith(t, 3, func(cfg *node.Config) {
		cfg.Dir, cfg.Storage = "", disks[cfg.ID]
	})
	ctx := within(t, 60*time.Second)
	leader := c.leader()
	broken := leader
	if !onLeader {
		broken = c.others(leader)[0]
	}
	other := c.others(broken)[0]
	disks[broken.Status().ID].break_(fault)

	// Every write gets an answer at a node that works, while and after the
	// cluster finds out.
	for i := range 20 {
		key := string(rune('a' + i))
		g, err := acquire(ctx, other, key, "o", "1", time.Minute, 0)
		if err != nil {
			t.Fatalf("acquire %s: %v", key, err)
		}
		if _, err := renew(ctx, other, key, "o", g.Record.Epoch, time.Minute); err != nil {
			t.Fatalf("renew %s: %v", key, err)
		}
	}
	select {
	case <-broken.Done():
	case <-ctx.Done():
		t.Fatal("the node with the broken disk does not stop")
	}
	if err := broken.Err(); !strings.Contains(err.Error(), want) {
		t.Errorf("Err says %q, want %q in it", err, want)
	}
	start := time.Now()
	broken.Close()
	if took := time.Since(start); took > 5*time.Second {
		t.Errorf("Close took %v", took)
	}
}

// A disk that hangs stops its node for as long as it hangs: the others go on
// without it, and afterwards it serves again.
func TestHungDisk(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"leader", "follower"} {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			disks := map[string]*faultyDisk{"n1": newFaultyDisk(), "n2": newFaultyDisk(), "n3": newFaultyDisk()}
			c := newClusterWith(t, 3, func(cfg *node.Config) { cfg.Dir, cfg.Storage = "", disks[cfg.ID] })
			ctx := within(t, 60*time.Second)
			hung := c.leader()
			if role == "follower" {
				hung = c.others(hung)[0]
			}
			release := make(chan struct{})
			disks[hung.Status().ID].break_(func() error { <-release; return nil })
			grant := func(key string) {
				if _, err := acquire(ctx, c.others(hung)[0], key, "o", "1", time.Minute, 0); err != nil {
					t.Error(err)
				}
			}
			for grant("a"); hung.Ready() == nil && ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			}
			if err := hung.Ready(); err == nil || !strings.Contains(err.Error(), "disk does not respond") {
				t.Errorf("it says %v", err)
			}
			grant("b")
			close(release)
			if err := hung.WaitReady(ctx); err != nil {
				t.Error(err)
			}
			if _, err := acquire(ctx, hung, "c", "o", "1", time.Minute, 0); err != nil {
				t.Error(err)
			}
		})
	}
}
