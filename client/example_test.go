package client_test

import (
	"context"
	"fmt"
	"log"
	"net"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/client"
	"example.com/tenure/holder"
	"example.com/tenure/node"
)

// A process without a node acquires a lease from a running cluster.
func Example() {
	addr, stop := startExampleCluster()
	defer stop()

	c, err := client.Dial(client.Config{Addrs: []string{addr}}) // list every node
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	h, err := holder.New(holder.Config{Store: c, Replica: "worker-1", Logger: hclog.Default()})
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	defer h.Close(ctx) // releases the lease

	lease, err := h.Acquire(ctx, "tenant-42")
	if err != nil {
		log.Print(err)
		return
	}
	fmt.Println("holds", lease.Key(), lease.AssertHeld() == nil)
	// Output: holds tenant-42 true
}

// startExampleCluster runs one node in memory, in place of "tenure node".
func startExampleCluster() (addr string, stop func() error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	addr = l.Addr().String()
	l.Close()
	n, err := node.Open(context.Background(), node.Config{ID: "n1", Listen: addr,
		Storage: node.MemoryStorage(), Peers: []node.Peer{{ID: "n1", Addr: addr}}})
	if err != nil {
		log.Fatal(err)
	}
	if err := n.WaitReady(context.Background()); err != nil {
		log.Fatal(err)
	}
	return addr, n.Close
}
