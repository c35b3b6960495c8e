package node_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/internal/freeport"

	"example.com/tenure/node"
)

// BenchmarkCycle is acquire and release of keys of their own, by concurrent
// callers of one client, on three nodes with bolt on this machine's disk.
func BenchmarkCycle(b *testing.B) {
	c := newBenchCluster(b)
	client, err := client.Dial(client.Config{Addrs: c})
	if err != nil {
		b.Fatal(err)
	}
	defer client.Close()
	var ids atomic.Int64 // a request id is never used twice
	for _, callers := range []int{1, 64, 256} {
		b.Run(fmt.Sprint(callers), func(b *testing.B) {
			ctx := context.Background()
			var next atomic.Int64
			var wg sync.WaitGroup
			b.ResetTimer()
			for w := range callers {
				wg.Go(func() {
					key := fmt.Sprint("bench-", w)
					for i := next.Add(1); i <= int64(b.N); i = next.Add(1) {
						g, err := acquire(ctx, client, key, "o", fmt.Sprint(ids.Add(1)), time.Minute, 0)
						if err == nil {
							err = release(ctx, client, key, "o", g.Record.Epoch)
						}
						if err != nil {
							b.Errorf("%s: %v", key, err)
							return
						}
					}
				})
			}
			wg.Wait()
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "cycles/s")
		})
	}
}

// newBenchCluster opens three nodes and returns their addresses.
func newBenchCluster(b *testing.B) (addrs []string) {
	var peers []node.Peer
	for i := range 3 {
		addr := freeport.For(b)
		peers = append(peers, node.Peer{ID: fmt.Sprint("n", i), Addr: addr})
		addrs = append(addrs, addr)
	}
	nodes := make([]*node.Node, len(peers))
	for i, p := range peers {
		n, err := node.Open(context.Background(), node.Config{ID: p.ID, Listen: p.Addr, Peers: peers, Dir: b.TempDir()})
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { n.Close() })
		nodes[i] = n
	}
	for _, n := range nodes {
		if err := n.WaitReady(context.Background()); err != nil {
			b.Fatal(err)
		}
	}
	return addrs
}

// BenchmarkRenew renews 20,000 tenures in batches of 1,000, through a client and three nodes.
// An operation is one batch.
func BenchmarkRenew(b *testing.B) {
	const owners, batch = 20, 1000
	ctx := context.Background()
	client, err := client.Dial(client.Config{Addrs: newBenchCluster(b)})
	if err != nil {
		b.Fatal(err)
	}
	defer client.Close()
	requests := make([]tenure.RenewRequest, owners)
	for i := range requests {
		acquires := tenure.AcquireRequest{Owner: fmt.Sprintf("replica-%d/snm6slf2exjod275", i)}
		for k := range batch {
			acquires.Asks = append(acquires.Asks, tenure.Ask{Key: fmt.Sprintf("tenant-%017d", i*batch+k), RequestID: "1", TTL: time.Second})
		}
		requests[i].Owner = acquires.Owner
		for _, r := range client.Acquire(ctx, acquires) {
			if r.Err != nil {
				b.Fatal(r.Err)
			}
			requests[i].Renewals = append(requests[i].Renewals, tenure.Renewal{Key: r.Grant.Record.Key, Epoch: r.Grant.Record.Epoch, TTL: time.Second})
		}
	}
	b.ReportAllocs()
	b.ResetTimer()
	var next atomic.Int64
	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() {
			for i := next.Add(1); i <= int64(b.N); i = next.Add(1) {
				if err := client.Renew(ctx, requests[i%owners])[0].Err; err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
}
