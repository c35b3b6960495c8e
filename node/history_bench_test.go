package node_test

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"example.com/tenure/client"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

// BenchmarkHistoryCost runs acquire-release cycles alternately on a cluster with
// history and one without, so that both see the same machine load.
func BenchmarkHistoryCost(b *testing.B) {
	const callers, cycles = 256, 50
	clients := [2]*client.Client{dialWithHistory(b, 0), dialWithHistory(b, -1)}
	var took [2]time.Duration
	for round := 0; b.Loop(); round++ {
		for _, i := range []int{round % 2, 1 - round%2} {
			start := time.Now()
			var wg sync.WaitGroup
			for caller := range callers {
				wg.Go(func() {
					const owner = "r1/pljwxk4ku5xau2ay"
					key := fmt.Sprint("bench/key-", caller)
					for cycle := range cycles {
						g, err := acquire(context.Background(), clients[i], key, owner, strconv.Itoa(round*cycles+cycle), time.Minute, 0)
						if err = cmp.Or(err, release(context.Background(), clients[i], key, owner, g.Record.Epoch)); err != nil {
							b.Error(err)
							return
						}
					}
				})
			}
			wg.Wait()
			took[i] += time.Since(start)
		}
	}
	b.ReportMetric(float64(b.N*callers*cycles)/took[0].Seconds(), "cycles/s")
	b.ReportMetric(100*(1-took[1].Seconds()/took[0].Seconds()), "%cost")
}

func dialWithHistory(b *testing.B, historyBytes int64) *client.Client {
	var peers []node.Peer
	var addrs []string
	for i := range 3 {
		addrs = append(addrs, freeport.For(b))
		peers = append(peers, node.Peer{ID: fmt.Sprint("n", i), Addr: addrs[i]})
	}
	for _, p := range peers {
		n, err := node.Open(b.Context(), node.Config{ID: p.ID, Listen: p.Addr, Peers: peers, Dir: b.TempDir(), HistoryBytes: historyBytes})
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { n.Close() })
	}
	c, err := client.Dial(client.Config{Addrs: addrs})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { c.Close() })
	if _, err := acquire(b.Context(), c, "ready", "o", "1", time.Minute, 0); err != nil {
		b.Fatal(err)
	}
	return c
}
