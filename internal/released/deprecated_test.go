//lint:file-ignore SA1019 These tests use the API of release 68f3dd0.

package released_test

import (
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/fsm"
	"example.com/tenure/jepsen-lite/virtual"
	"example.com/tenure/node"
)

func TestDeprecatedNodeAPI(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := virtual.NewNet(1)
		n, err := node.Open(t.Context(), node.Config{ID: "n1", Listen: "n1:1", Peers: []node.Peer{{ID: "n1", Addr: "n1:1"}},
			Network: network.Host("n1"), Storage: node.BoltStorage(t.TempDir()), DiskTimeout: node.DefaultDiskTimeout, LargestTTL: time.Hour})
		check(t, err)
		defer n.Close()
		check(t, n.WaitReady(t.Context()))
		w, err := n.Watch(node.WatchOptions{Key: "k"})
		check(t, err)
		defer w.Close()
		c, err := node.Dial(node.ClientConfig{Addrs: []string{"n1:1"}, Network: network.Host("c"), Logger: hclog.NewNullLogger()})
		check(t, err)
		defer c.Close()
		check(t, acquire(t.Context(), c, "k").Err)
		event, err := w.Next(t.Context())
		check(t, err)
		if got := node.Ownership(n.Owner("k")); !got.Held || got.Epoch != event.Record.Epoch {
			t.Errorf("Owner = %+v after %+v", got, event)
		}
	})
}

func TestDeprecatedList(t *testing.T) {
	commands := []fsm.Command{{Kind: fsm.Cluster, Settings: fsm.Settings{ClusterID: "c", LargestTTL: time.Hour}}}
	for _, key := range []string{"a/3", "b/1", "a/1", "a/2"} {
		commands = append(commands, fsm.Command{Kind: fsm.Acquire, Key: key, Owner: "o", RequestID: "r", TTL: time.Hour})
	}
	entry, err := fsm.AppendEntry(nil, commands)
	check(t, err)
	state := fsm.New()
	if page, _ := state.List("", "", "", 1); len(page) != 0 {
		t.Errorf("an empty state lists %v", page)
	}
	_, err = state.Apply(1, entry, nil)
	check(t, err)
	for _, c := range []struct {
		cursor       string
		limit, count int
		next         string
	}{{"", 2, 2, "a/2"}, {"a/2", 2, 1, ""}, {"", 0, 0, ""}, {"", math.MaxInt, 3, ""}} {
		if page, next := state.List("a/", "o", c.cursor, c.limit); len(page) != c.count || next != c.next {
			t.Errorf("%+v: got %v, %q", c, page, next)
		}
	}
}
