package node_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/client"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/node"
)

// A fleet that lost its quorum, or all its disks, comes back from a backup: one
// node is restored, others join it, every epoch is above all before, and nobody
// is granted anything while a holder of the old cluster may still be inside its
// fence.
func TestRestoredClusterGoesOn(t *testing.T) {
	t.Parallel()
	for _, source := range []string{"live", "folder"} {
		t.Run(source, func(t *testing.T) {
			const largest = 2 * time.Second
			c := newClusterWith(t, 3, func(cfg *node.Config) { cfg.LargestTTL = largest })
			ctx := within(t, time.Minute)
			before, err := acquire(ctx, c.leader(), "tenant", "old", "1", largest, 0)
			if err != nil {
				t.Fatal(err)
			}
			var file bytes.Buffer
			if source == "live" {
				info, err := c.nodes["n2"].Backup(ctx, &file)
				if err != nil {
					t.Fatal(err)
				}
				if info.Keys != 1 || info.Held != 1 || len(info.Members) != 3 || info.HighestEpoch < before.Record.Epoch {
					t.Errorf("the backup says %+v", info)
				}
				if _, err := restore(t, file.Bytes(), node.RestoreConfig{}); err == nil || !strings.Contains(err.Error(), "still runs") {
					t.Fatalf("a restore beside the old cluster: %v", err)
				}
			}
			c.close()
			if source == "folder" {
				if _, err := node.BackupStopped(ctx, node.DiskStorage(c.dirs["n3"]), &file); err != nil {
					t.Fatal(err)
				}
			}

			dir := filepath.Join(t.TempDir(), "data")
			restored, err := restore(t, file.Bytes(), node.RestoreConfig{Dir: dir})
			if err != nil {
				t.Fatal(err)
			}
			if restored.EpochBase <= before.Record.Epoch || restored.Window != largest {
				t.Errorf("restored as %+v", restored)
			}
			opened := time.Now()
			first := openNode(t, node.Config{ID: "n1", Listen: freeport.For(t), Dir: dir, Peers: c.peers})
			if err := first.WaitReady(ctx); err != nil {
				t.Fatal(err)
			}
			if _, err := renew(ctx, first, "tenant", "old", before.Record.Epoch, largest); !errors.Is(err, tenure.ErrLost) {
				t.Errorf("a renewal of the old cluster's tenure: %v, want lost", err)
			}
			if _, err := acquire(ctx, first, "another", "new", "2", largest, 0); !errors.Is(err, tenure.ErrHeld) && time.Since(opened) < largest {
				t.Errorf("an acquire right after the restore: %v, want held", err)
			}
			second := openNode(t, node.Config{ID: "n2", Listen: freeport.For(t), Dir: t.TempDir(), Join: first.Addr()})
			if err := second.WaitReady(ctx); err != nil {
				t.Fatal(err)
			}
			after, err := acquire(ctx, second, "tenant", "new", "3", largest, 20*time.Second)
			if err != nil {
				t.Fatal(err)
			}
			if after.Record.Epoch <= restored.EpochBase {
				t.Errorf("epoch %d after the restore is not above the base %d", after.Record.Epoch, restored.EpochBase)
			}
		})
	}
}

// Nodes of the old cluster come back after a restore, and are a majority. Whoever has
// spoken to the restored cluster gets nothing from them any more: a key would have an
// owner in each.
func TestClientKeepsToTheRestoredCluster(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2)
	ctx := within(t, time.Minute)
	addr := freeport.For(t) // of the restored cluster
	dial := func(addrs ...string) *client.Client {
		client, err := client.Dial(client.Config{Addrs: addrs})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { client.Close() })
		return client
	}
	follower, newcomer := dial(c.peers[0].Addr, addr), dial(c.peers[0].Addr)
	api, err := httpapi.NewClient(c.peers[0].Addr, addr)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := acquire(ctx, follower, "first", "old", "1", time.Second, 0); err != nil {
		t.Fatal(err)
	}
	if _, err := api.Get(ctx, "tenant"); err != nil {
		t.Fatal(err)
	}
	var file bytes.Buffer
	if _, err := c.leader().Backup(ctx, &file); err != nil {
		t.Fatal(err)
	}
	c.close()

	dir := filepath.Join(t.TempDir(), "data")
	restored, err := restore(t, file.Bytes(), node.RestoreConfig{Dir: dir, HoldersStopped: true})
	if err != nil {
		t.Fatal(err)
	}
	successor := openNode(t, node.Config{ID: "n1", Listen: addr, Dir: dir, Peers: c.peers})
	if _, err := acquire(ctx, follower, "tenant", "new", "2", time.Minute, 0); err != nil {
		t.Fatalf("an acquire by a client that knew the old cluster: %v", err)
	}
	if _, err := api.Get(ctx, "tenant"); err != nil {
		t.Errorf("a read by a client that knew the old cluster: %v", err)
	}

	for _, p := range c.peers {
		c.open(p.ID)
	}
	c.ready()
	if _, err := acquire(ctx, newcomer, "tenant", "second", "3", time.Minute, 0); err != nil {
		t.Fatalf("the old nodes grant nothing, so this test shows nothing: %v", err)
	}
	successor.Close()
	both := restored.ClusterID + " was restored from a backup of " + restored.Backup.ClusterID
	for err = error(nil); err == nil || !strings.Contains(err.Error(), both); {
		short, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		_, err = acquire(short, follower, "another", "new", "4", time.Minute, 0)
		cancel()
		if !errors.Is(err, tenure.ErrUnavailable) || ctx.Err() != nil {
			t.Fatalf("an acquire where only the old nodes answer: %v; want one that names both clusters", err)
		}
	}
	if _, err := api.Get(ctx, "tenant"); !errors.Is(err, tenure.ErrUnavailable) || !strings.Contains(err.Error(), restored.ClusterID) {
		t.Errorf("a read where only the old nodes answer: %v; want one that names the clusters", err)
	}
}

// The restored cluster runs where the old one ran. Old nodes that come back find it
// at the address of one of them, and stop.
func TestOldNodesStopForTheRestoredCluster(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	ctx := within(t, time.Minute)
	var file bytes.Buffer
	if _, err := c.leader().Backup(ctx, &file); err != nil {
		t.Fatal(err)
	}
	c.close()
	c.dirs["n1"] = filepath.Join(t.TempDir(), "data")
	restored, err := restore(t, file.Bytes(), node.RestoreConfig{Dir: c.dirs["n1"], HoldersStopped: true})
	if err != nil {
		t.Fatal(err)
	}
	if err := c.open("n1").WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{"n2", "n3"} {
		old := c.open(id)
		select {
		case <-old.Done():
		case <-ctx.Done():
			t.Fatalf("%s runs on beside the cluster that was restored from its own", id)
		}
		if err := old.Err(); !strings.Contains(err.Error(), restored.ClusterID) {
			t.Errorf("%s stopped: %v; want the clusters' names", id, err)
		}
	}
	// Emptied, they join the restored cluster.
	c.nodes["n2"].Close()
	c.nodes["n3"].Close()
	for _, id := range []string{"n2", "n3"} {
		c.dirs[id] = t.TempDir()
		if err := c.open(id).WaitReady(ctx); err != nil {
			t.Errorf("%s, emptied: %v", id, err)
		}
	}
	if before := c.nodes["n3"].Status(); before.ClusterID != restored.ClusterID {
		t.Errorf("n3 joined %s", before.ClusterID)
	}
}

// A restore is refused while anybody answers where the old cluster was, also who speaks
// TLS only. A node that waits for a cluster is in nobody's way.
func TestRestoreBesideTLS(t *testing.T) {
	t.Parallel()
	c, a, _ := newSecureCluster(t)
	ctx := within(t, time.Minute)
	var file bytes.Buffer
	if _, err := c.leader().Backup(ctx, &file); err != nil {
		t.Fatal(err)
	}
	with := map[string]*auth.TLS{
		"no certificate": nil, "a node's": {Credentials: a.credentials(auth.DefaultNodeName)}, "a client's": {Credentials: a.credentials("client")},
		"a stranger's": {Credentials: newAuthority(t).credentials("client")},
	}
	for whose, tls := range with {
		if _, err := restore(t, file.Bytes(), node.RestoreConfig{TLS: tls}); err == nil || !strings.Contains(err.Error(), c.peers[0].Addr) {
			t.Errorf("a restore beside the old cluster with %s: %v; want a refusal that names the address", whose, err)
		}
	}
	c.close()
	c.dirs["n2"] = t.TempDir()
	c.open("n2")
	for whose, tls := range with {
		known := whose == "a node's" || whose == "a client's"
		if _, err := restore(t, file.Bytes(), node.RestoreConfig{TLS: tls}); (err == nil) != known {
			t.Errorf("a restore beside an empty node with %s: %v", whose, err)
		}
	}
}

// Somebody was faster: the fleet bootstrapped itself anew, or another one restored the
// backup. Neither cluster would ever stop for this one.
func TestRestoreBesideALaterLife(t *testing.T) {
	t.Parallel()
	for _, life := range []string{"bootstrapped", "restored"} {
		t.Run(life, func(t *testing.T) {
			c := newCluster(t, 3)
			var file bytes.Buffer
			if _, err := c.leader().Backup(within(t, time.Minute), &file); err != nil {
				t.Fatal(err)
			}
			c.close()
			for _, p := range c.peers {
				c.dirs[p.ID] = filepath.Join(t.TempDir(), "data")
			}
			if life == "restored" {
				if _, err := restore(t, file.Bytes(), node.RestoreConfig{Dir: c.dirs["n1"]}); err != nil {
					t.Fatal(err)
				}
			}
			for _, p := range c.peers {
				c.open(p.ID)
			}
			c.ready()
			later := c.leader().Status().ClusterID
			c.nodes["n1"].Close()
			if _, err := restore(t, file.Bytes(), node.RestoreConfig{}); err == nil || !strings.Contains(err.Error(), later) {
				t.Errorf("a restore beside a cluster that was %s since: %v; want a refusal that names it", life, err)
			}
		})
	}
}

// The folder is the mount of a volume, behind a link: it can't be exchanged for another.
func TestRestoreIntoAVolume(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	ctx := within(t, time.Minute)
	var file bytes.Buffer
	if _, err := c.leader().Backup(ctx, &file); err != nil {
		t.Fatal(err)
	}
	c.close()
	volume, link := t.TempDir(), filepath.Join(t.TempDir(), "data")
	if err := errors.Join(os.Mkdir(filepath.Join(volume, "lost+found"), 0o700), os.Symlink(volume, link)); err != nil {
		t.Fatal(err)
	}
	before, err := os.Stat(link)
	if err != nil {
		t.Fatal(err)
	}
	restored, err := restore(t, file.Bytes(), node.RestoreConfig{Dir: link})
	if err != nil {
		t.Fatal(err)
	}
	if after, err := os.Stat(link); err != nil || !os.SameFile(before, after) {
		t.Errorf("the volume was exchanged for another folder (%v)", err)
	}
	c.dirs["n1"] = volume
	if err := c.open("n1").WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	if now := c.nodes["n1"].Status().ClusterID; now != restored.ClusterID {
		t.Errorf("the volume has the data of cluster %s, not of %s", now, restored.ClusterID)
	}
}

// What was cut, changed or never was a backup is refused, and leaves nothing.
func TestDamagedBackupIsRefused(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	ctx := within(t, time.Minute)
	for _, key := range []string{"a", "b", "c"} {
		if _, err := acquire(ctx, c.leader(), key, "o", key, time.Second, 0); err != nil {
			t.Fatal(err)
		}
	}
	var file bytes.Buffer
	if _, err := c.leader().Backup(ctx, &file); err != nil {
		t.Fatal(err)
	}
	c.close()
	dir := filepath.Join(t.TempDir(), "data")
	refused := func(what string, at int, backup []byte) {
		t.Helper()
		if _, err := restore(t, backup, node.RestoreConfig{Dir: dir}); err == nil {
			t.Errorf("a backup that was %s at byte %d was restored", what, at)
		}
	}
	for at := range file.Len() {
		refused("cut", at, file.Bytes()[:at])
		flipped := bytes.Clone(file.Bytes())
		flipped[at] ^= 1 << (at % 8)
		refused("changed", at, flipped)
	}
	if left, err := os.ReadDir(filepath.Dir(dir)); err != nil || len(left) > 0 {
		t.Errorf("refused backups left %v, %v", left, err)
	}
	if _, err := restore(t, file.Bytes(), node.RestoreConfig{Dir: dir}); err != nil {
		t.Errorf("the backup itself: %v", err)
	}
	if _, err := restore(t, file.Bytes(), node.RestoreConfig{Dir: dir}); !errors.Is(err, tenure.ErrInvalid) {
		t.Errorf("a restore over data: %v, want invalid", err)
	}
}

// The largest TTL was raised after the backup: holders have leases that are longer
// than it knows.
func TestRestoreAfterALargerTTL(t *testing.T) {
	t.Parallel()
	c := newClusterWith(t, 1, func(cfg *node.Config) { cfg.LargestTTL = time.Second })
	var file bytes.Buffer
	if _, err := c.leader().Backup(within(t, time.Minute), &file); err != nil {
		t.Fatal(err)
	}
	c.close()
	dir := filepath.Join(t.TempDir(), "data")
	restored, err := restore(t, file.Bytes(), node.RestoreConfig{Dir: dir, LargestTTL: time.Minute})
	if err != nil || restored.Window != time.Minute {
		t.Errorf("with a TTL that was raised: %+v, %v", restored, err)
	}
	// If the restored cluster is lost as well, the leases of the first may still run.
	if info, err := node.BackupStopped(t.Context(), node.DiskStorage(dir), io.Discard); err != nil || info.LargestTTL != time.Minute {
		t.Errorf("the restored cluster's backup: %+v, %v", info, err)
	}
	if _, err := restore(t, file.Bytes(), node.RestoreConfig{LargestTTL: -1}); !errors.Is(err, tenure.ErrInvalid) {
		t.Errorf("with a TTL that can't be: %v", err)
	}
}

// Without a clock that can be trusted, epochs could come twice.
func TestRestoreNeedsTheTime(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	var file bytes.Buffer
	if _, err := c.leader().Backup(within(t, time.Minute), &file); err != nil {
		t.Fatal(err)
	}
	c.close()
	early := time.Now().Add(-time.Hour)
	if _, err := restore(t, file.Bytes(), node.RestoreConfig{Now: early}); !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), "epoch_above") {
		t.Errorf("with a clock behind the backup's: %v", err)
	}
	const above = 1 << 50
	dir := filepath.Join(t.TempDir(), "data")
	if restored, err := restore(t, file.Bytes(), node.RestoreConfig{Dir: dir, Now: early, EpochAbove: above}); err != nil || restored.EpochBase <= above+1000 {
		t.Errorf("with the highest epoch given: %+v, %v; want a base above what was granted and not written", restored, err)
	}
	// Now the epochs are ahead of the clock, and the backup's highest is not the cluster's.
	file.Reset()
	ahead, err := node.BackupStopped(t.Context(), node.DiskStorage(dir), &file)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := restore(t, file.Bytes(), node.RestoreConfig{}); !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), "any store") {
		t.Errorf("with epochs ahead of the clock: %v; want to be asked for the highest of the stores", err)
	}
	if restored, err := restore(t, file.Bytes(), node.RestoreConfig{EpochAbove: 1}); err != nil || restored.EpochBase <= ahead.HighestEpoch+1000 {
		t.Errorf("with stores that are behind the backup: %+v, %v", restored, err)
	}
}

// Somebody restored the backup on each node, and starts them at once. One of them runs.
func TestRestoredTwice(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2)
	ctx := within(t, time.Minute)
	var file bytes.Buffer
	if _, err := c.leader().Backup(ctx, &file); err != nil {
		t.Fatal(err)
	}
	c.close()
	for _, p := range c.peers {
		c.dirs[p.ID] = filepath.Join(t.TempDir(), "data")
		if _, err := restore(t, file.Bytes(), node.RestoreConfig{ID: p.ID, Dir: c.dirs[p.ID], HoldersStopped: true}); err != nil {
			t.Fatal(err)
		}
	}
	var opened [2]*node.Node
	var errs [2]error
	var both sync.WaitGroup
	for i, p := range c.peers {
		both.Go(func() { opened[i], errs[i] = node.Open(ctx, c.config(p.ID)) })
	}
	both.Wait()
	first, second := opened[0], c.peers[1].ID
	if first == nil {
		first, second = opened[1], c.peers[0].ID
	}
	if (errs[0] == nil) == (errs[1] == nil) {
		t.Fatalf("of two clusters that were restored from one backup, not one runs: %v", errs)
	}
	t.Cleanup(func() { first.Close() })
	if err := first.WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	if err := cmp.Or(errs[0], errs[1]); !strings.Contains(err.Error(), first.Status().ClusterID) {
		t.Errorf("%s was started beside the other cluster: %v; want a refusal that names it", second, err)
	}
	first.Close() // for a moment, as a restart does
	if _, err := node.Open(ctx, c.config(second)); !errors.Is(err, node.ErrRemoved) {
		t.Fatalf("%s is started while the other cluster is away: %v", second, err)
	}
	first = c.open(first.Status().ID)
	c.dirs[second] = t.TempDir()
	if err := c.open(second).WaitReady(ctx); err != nil {
		t.Errorf("%s, emptied: %v", second, err)
	}
}

// restoredTwice restores one backup as n1, which runs, and as n2, which has yet to be started.
func restoredTwice(t *testing.T) *cluster {
	t.Helper()
	c := newCluster(t, 2)
	ctx := within(t, time.Minute)
	var file bytes.Buffer
	if _, err := c.leader().Backup(ctx, &file); err != nil {
		t.Fatal(err)
	}
	c.close()
	restoreAs := func(id string) string {
		c.dirs[id] = filepath.Join(t.TempDir(), "data")
		restored, err := restore(t, file.Bytes(), node.RestoreConfig{ID: id, Dir: c.dirs[id], HoldersStopped: true})
		if err != nil {
			t.Fatal(err)
		}
		return restored.ClusterID
	}
	runs := restoreAs("n1")
	for restoreAs("n2") < runs { // the lower one would give way to anybody
	}
	if err := c.open("n1").WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	return c
}

// newcomers is a network on which no node says that it has run.
type newcomers struct{ node.Network }

func (n newcomers) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := n.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return newcomer{conn}, nil
}

type newcomer struct{ net.Conn }

func (c newcomer) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	return copy(p, bytes.Replace(p[:n], []byte(`"HasRun":true`), []byte(`"HasRun":null`), 1)), err
}

// A client that meets the restored node that is about to give way goes on with the other one.
func TestClientMeetsWhoGivesWay(t *testing.T) {
	longtest.Require(t)
	t.Parallel()
	c := restoredTwice(t)
	ctx := within(t, time.Minute)
	c.change = func(cfg *node.Config) { cfg.Network = newcomers{node.TCP()} } // or it is gone before the client comes
	gaveWay := make(chan error, 1)
	go func() {
		n, err := node.Open(ctx, c.config("n2"))
		if err == nil {
			n.Close()
		}
		gaveWay <- err
	}()
	for { // until n2 listens
		conn, err := net.Dial("tcp", c.peers[1].Addr)
		if err == nil {
			conn.Close()
			break
		}
		if ctx.Err() != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Millisecond)
	}
	client, err := client.Dial(client.Config{Addrs: []string{c.peers[1].Addr, c.peers[0].Addr}})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	_, _ = acquire(within(t, time.Second), client, "k", "a", "1", time.Minute, 0)
	if err := <-gaveWay; err == nil {
		t.Fatal("n2 was started beside the other cluster")
	}
	if _, err := acquire(within(t, 10*time.Second), client, "k", "a", "1", time.Minute, 0); err != nil {
		t.Errorf("an acquire once the other one has given way: %v", err)
	}
}

// The folder is copied before the restored node has told anybody where it is.
func TestCopyOfARestoredNodeIsRefused(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	var file bytes.Buffer
	if _, err := c.leader().Backup(within(t, time.Minute), &file); err != nil {
		t.Fatal(err)
	}
	c.close()
	c.dirs["n1"] = filepath.Join(t.TempDir(), "data")
	if _, err := restore(t, file.Bytes(), node.RestoreConfig{Dir: c.dirs["n1"], HoldersStopped: true}); err != nil {
		t.Fatal(err)
	}
	copied := c.config("n1")
	copied.Dir, copied.Listen = t.TempDir(), freeport.For(t)
	if err := os.CopyFS(copied.Dir, os.DirFS(c.dirs["n1"])); err != nil {
		t.Fatal(err)
	}
	c.open("n1")
	if _, err := node.Open(t.Context(), copied); err == nil || !strings.Contains(err.Error(), "copy of this node") {
		t.Errorf("the copy: %v", err)
	}
}

// restore restores n1, if cfg names no other node, into a folder of its own if it names none.
func restore(t *testing.T, backup []byte, cfg node.RestoreConfig) (node.Restored, error) {
	t.Helper()
	cfg.ID = cmp.Or(cfg.ID, "n1")
	if cfg.Dir == "" {
		cfg.Dir = filepath.Join(t.TempDir(), "data")
	}
	return node.Restore(context.Background(), bytes.NewReader(backup), cfg)
}

func openNode(t *testing.T, cfg node.Config) *node.Node {
	t.Helper()
	cfg.ElectionTimeout, cfg.Logger = 200*time.Millisecond, testLogger()
	cfg.Network = cmp.Or(cfg.Network, loopback(t))
	n, err := node.Open(context.Background(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	return n
}

// A restored node that has seen another one is not started when that one is away, then or later.
func TestNewcomerGivesWayForGood(t *testing.T) {
	t.Parallel()
	for name, network := range map[string]*fading{
		"to who has run, and is restarted": {Network: node.TCP(), then: syscall.ECONNREFUSED},
		"to a newcomer that falls silent":  {Network: newcomers{node.TCP()}, then: os.ErrDeadlineExceeded},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := restoredTwice(t)
			network.addr = c.peers[0].Addr
			c.change = func(cfg *node.Config) { cfg.Network = network }
			n, err := node.Open(within(t, time.Minute), c.config("n2"))
			if err == nil {
				n.Close()
				if network.dials.Load() <= answeredDials {
					longtest.Missed(t, "n1 responded too slowly for n2 to see it")
				}
				t.Fatal("n2 was started beside the other cluster")
			}
			c.nodes["n1"].Close()
			if n, err = node.Open(within(t, time.Minute), c.config("n2")); err == nil {
				n.Close()
			}
			if !errors.Is(err, node.ErrRemoved) {
				t.Errorf("n2, started again while the other cluster is away: %v", err)
			}
		})
	}
}

// fading is a network on which an address answers the first few connections, and then none.
type fading struct {
	node.Network
	addr  string
	then  error
	dials atomic.Int32
}

const answeredDials = 5

func (f *fading) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if addr == f.addr && f.dials.Add(1) > answeredDials {
		return nil, f.then
	}
	return f.Network.Dial(ctx, addr)
}
