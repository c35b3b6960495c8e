package embedded

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

const (
	// longTTL makes sure that no lease expires, and that no wait for a TTL goes unnoticed.
	longTTL  = time.Hour
	patience = 90 * time.Second
)

func freePeers(t *testing.T, n int) []node.Peer {
	peers := make([]node.Peer, n)
	for i := range peers {
		peers[i] = node.Peer{ID: fmt.Sprint("r", i+1), Addr: freeport.For(t)}
	}
	return peers
}

func configOf(peers []node.Peer, i int, dir string, ttl time.Duration) Config {
	return Config{
		Node:   node.Config{ID: peers[i].ID, Listen: peers[i].Addr, Peers: peers, Dir: dir, LargestTTL: longTTL},
		Holder: holder.Config{TTL: ttl},
	}
}

func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx
}

func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// openThree opens three replicas that each hold a lock, and that know of each other.
func openThree(t *testing.T, ttl time.Duration) []*Replica {
	peers := freePeers(t, 3)
	var replicas []*Replica
	for i := range peers {
		cfg := configOf(peers, i, t.TempDir(), ttl)
		cfg.Node.Logger = hclog.NewNullLogger()
		r, err := Open(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		replicas = append(replicas, r)
	}
	for i, r := range replicas {
		if _, _, err := r.Locks().Lock(within(t), peers[i].ID); err != nil {
			t.Fatal(err)
		}
		n := r.Cluster().(*node.Node)
		eventually(t, "the replicas see each other", func() bool {
			present := 0
			for _, m := range n.Status().Members {
				if m.Voter && m.Reachable && n.Owner(presencePrefix+m.ID).Held {
					present++
				}
			}
			return present == len(peers)
		})
	}
	return replicas
}

func startClose(r *Replica) <-chan error {
	closed := make(chan error, 1)
	go func() { closed <- r.Close() }()
	return closed
}

func awaitClose(t *testing.T, closed <-chan error) {
	t.Helper()
	select {
	case err := <-closed:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(patience):
		t.Error("Close did not return")
	}
}

func TestReplicasCloseTogether(t *testing.T) {
	t.Parallel()
	var closing sync.WaitGroup
	for _, r := range openThree(t, longTTL) {
		closing.Go(func() {
			awaitClose(t, startClose(r))
			if !errors.Is(r.Err(), node.ErrClosed) {
				t.Errorf("Err is %v after Close", r.Err())
			}
		})
	}
	closing.Wait()
}

func TestCloseKeepsTheMajorityForTheLastReplica(t *testing.T) {
	t.Parallel()
	replicas := openThree(t, longTTL)
	awaitClose(t, startClose(replicas[0])) // the other two are a majority, so it waits for neither
	second := startClose(replicas[1])
	eventually(t, "the second replica has left", func() bool {
		view, err := replicas[2].Cluster().Get(within(t), presencePrefix+"r2")
		return err == nil && !view.Record.Held
	})
	select {
	case err := <-second:
		t.Fatalf("the second replica closed its node while the third needed it: %v", err)
	case <-time.After(time.Second):
	}
	for _, key := range []string{"r1", "r2"} {
		if _, _, err := replicas[2].Locks().TryLock(within(t), key); err != nil {
			t.Errorf("the lock of the closed replica %s: %v", key, err)
		}
	}
	awaitClose(t, startClose(replicas[2]))
	awaitClose(t, second)
}

func TestCloseWaitsForOthersAtMostOneTTL(t *testing.T) {
	t.Parallel()
	replicas := openThree(t, 5*time.Second)
	awaitClose(t, startClose(replicas[0]))
	awaitClose(t, startClose(replicas[1]))
	select {
	case <-startClose(replicas[2]): // it cannot release its lock any more
	case <-time.After(patience):
		t.Error("Close did not return without a majority")
	}
}

func TestInvalidConfigLeavesNothingRunning(t *testing.T) {
	t.Parallel()
	peers := freePeers(t, 1)
	dir := t.TempDir()
	for field, change := range map[string]func(*Config){
		"id":           func(c *Config) { c.Node.ID = "" },
		"ttl":          func(c *Config) { c.Holder.TTL = time.Nanosecond },
		"margin":       func(c *Config) { c.Holder.Margin = 2 * longTTL },
		"holder.store": func(c *Config) { c.Holder.Store = new(node.Node) },
	} {
		cfg := configOf(peers, 0, dir, longTTL)
		cfg.Node.Logger = hclog.NewNullLogger()
		change(&cfg)
		var invalid *tenure.InvalidError
		if _, err := Open(t.Context(), cfg); !errors.As(err, &invalid) || invalid.Field != field {
			t.Errorf("invalid %s: %v", field, err)
		}
	}
	r, err := Open(t.Context(), configOf(peers, 0, dir, longTTL))
	if err != nil {
		t.Fatalf("the port or the directory is still in use: %v", err)
	}
	awaitClose(t, startClose(r))
}

// presencePrefix must not change, because replicas of earlier releases read these keys.
const presencePrefix = "embedded-node/"
