package integration

import (
	"context"
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"testing"

	"github.com/caddyserver/caddy/v2/caddytest"

	"example.com/tenure"
	_ "example.com/tenure/integrations/caddy"
	"example.com/tenure/node"
)

func TestMain(m *testing.M) { os.Exit(run(m)) }

func run(m *testing.M) int {
	check := func(err error) {
		if err != nil {
			panic(err)
		}
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	addr := l.Addr().String()
	check(l.Close())
	n, err := node.Open(context.Background(), node.Config{ID: "n1", Listen: addr, Storage: node.MemoryStorage(), Peers: []node.Peer{{ID: "n1", Addr: addr}}})
	check(err)
	defer n.Close()
	check(n.WaitReady(context.Background()))
	folder, err := os.MkdirTemp("", "")
	check(err)
	defer os.RemoveAll(folder)
	caddytest.Default.Certificates = nil // these tests need none, and -trimpath hides them
	check(os.Setenv("TENURE_NODE", addr))
	check(os.Setenv("TENURE_FOLDER", folder))

	var locked atomic.Int32
	w, err := n.Watch(tenure.WatchOptions{})
	check(err)
	defer w.Close()
	go func() {
		for {
			e, err := w.Next(context.Background())
			if err != nil {
				return
			}
			if e.Record.Held {
				fmt.Println("locked:", e.Record.Key)
				locked.Add(1)
			}
		}
	}()
	if code := m.Run(); code != 0 || locked.Load() > 0 {
		return code
	}
	fmt.Println("nothing was locked")
	return 1
}
