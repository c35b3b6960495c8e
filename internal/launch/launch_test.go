package launch

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/internal/wire/wiretest"
	"example.com/tenure/node"
)

func TestHiddenFromPeers(t *testing.T) {
	hosts := map[string][]string{"self": {"127.0.1.1"}, "local": {"127.0.0.2"}, "other": {"10.0.0.2"}, "localhost": {"::1"}}
	lookup := func(_ context.Context, host string) ([]string, error) { return hosts[host], nil }
	for _, c := range []struct {
		listen, peer string
		want         bool
	}{
		{"self:1", "other:1", true},
		{"self:1", "not-yet-known:1", true},
		{"self:1", "local:1", false},
		{"other:1", "other:2", false},
		{":1", "other:1", false},
		{"localhost:1", "other:1", false},
	} {
		if got := hiddenFromPeers(t.Context(), lookup, c.listen, []string{c.listen, c.peer}); got != c.want {
			t.Errorf("%s with the peer %s: got %v", c.listen, c.peer, got)
		}
	}
}

func TestWarnsOnlyOfAnUnlistedVoter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		logger := hclog.New(&hclog.LoggerOptions{Level: hclog.Warn, Output: &log})
		network := wiretest.NewNet()
		var all []node.Peer
		for i := range 4 {
			all = append(all, node.Peer{ID: fmt.Sprint("r", i), Addr: fmt.Sprint("localhost:", i+1)})
		}
		run := func(peers ...node.Peer) string {
			for _, p := range peers {
				n, err := Embedded.Open(t.Context(), node.Config{
					ID: p.ID, Listen: p.Addr, Peers: all[:3], Storage: node.MemoryStorage(), Network: network.Host(p.ID), Logger: logger,
				})
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { n.Close() })
				time.Sleep(500 * time.Millisecond)
			}
			time.Sleep(3 * checkInterval)
			synctest.Wait()
			return log.String()
		}
		if text := run(all[:3]...); text != "" {
			t.Errorf("a healthy first start logged:\n%s", text)
		}
		if text := run(all[3]); strings.Count(text, "more voters than Node.Peers lists") != len(all) {
			t.Errorf("a fourth voter logged:\n%s", text)
		}
	})
}
