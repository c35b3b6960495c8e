// Command oldreplica is built against release 5a35312. It joins a fleet, waits until
// it serves the tenant "ann", and fails unless the data of the given epoch is live.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"time"

	"example.com/tenure/client"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

func main() {
	addr, epoch := flag.String("addr", "", "node address"), flag.Uint64("epoch", 0, "epoch of the data")
	flag.Parse()
	if err := run(context.Background(), *addr, *epoch); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context, addr string, epoch uint64) error {
	cluster, err := client.Dial(client.Config{Addrs: []string{addr}})
	if err != nil {
		return err
	}
	defer cluster.Close()
	f, err := fleet.Join(ctx, fleet.Config[bool]{
		Name: "books", Cluster: cluster, Replica: "old",
		Open: func(_ context.Context, _ string, l *holder.Lease) (bool, error) { return l.Live(epoch), nil },
	})
	if err != nil {
		return err
	}
	defer f.Close()
	var live bool
	for f.Do(ctx, "ann", func(_ context.Context, l bool) error { live = l; return nil }) != nil {
		time.Sleep(100 * time.Millisecond)
	}
	if !live {
		return errors.New("the tenant's data counts as forgotten")
	}
	return nil
}
