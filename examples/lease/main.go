//go:build unix

// Command lease is one of three replicas that take turns with a lock, and write to a fenced
// file. Run "go run ./examples/lease -id r1" in one terminal, and r2 and r3 in two others.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"example.com/tenure/embedded"
	"example.com/tenure/lock"
	"example.com/tenure/node"
)

var (
	id    = flag.String("id", "r1", "this replica: r1, r2 or r3")
	peers = flag.String("peers", "127.0.0.1:7501,127.0.0.1:7502,127.0.0.1:7503", "the addresses of r1, r2 and r3")
)

func config() (embedded.Config, error) {
	flag.Parse()
	cfg := node.Config{ID: *id, Dir: "lease-data/" + *id}
	for i, addr := range strings.Split(*peers, ",") {
		peer := node.Peer{ID: fmt.Sprint("r", i+1), Addr: addr}
		cfg.Peers = append(cfg.Peers, peer)
		if peer.ID == *id {
			cfg.Listen = addr
		}
	}
	if cfg.Listen == "" {
		return embedded.Config{}, fmt.Errorf("unknown -id %q: use r1, r2 or r3", *id)
	}
	return embedded.Config{Node: cfg}, nil
}

func main() {
	child := embedded.Main(config) // the node gets its own process
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	r, err := child.Open(ctx)
	if err != nil {
		log.Fatal(err)
	}
	for ctx.Err() == nil && r.Err() == nil {
		if err := takeTurn(ctx, r.Locks()); err != nil && ctx.Err() == nil {
			log.Print(err)
		}
	}
	failure := r.Err()
	if err := r.Close(); err != nil { // releases the locks, and then stops the node
		log.Print(err)
	}
	if failure != nil {
		log.Fatal(failure)
	}
}

func takeTurn(ctx context.Context, locks *lock.Locks) error {
	ctx, unlock, err := locks.Lock(ctx, "report") // waits for its turn
	if err != nil {
		return err
	}
	defer unlock()
	token, err := lock.Held(ctx) // rises each time the key is locked
	if err != nil {
		return err
	}
	time.Sleep(time.Second) // the work, during which the process may be paused
	if err := write("lease-data/report", token, *id); err != nil {
		return err
	}
	fmt.Println(*id, "wrote the report with token", token)
	return nil
}
