// Command locktls is one of several identical replicas that take turns with a lock, over mutual
// TLS. It is the second program of the README, which has the commands that start it.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"example.com/tenure/auth"
	"example.com/tenure/embedded"
	"example.com/tenure/lock"
	"example.com/tenure/node"
)

func main() {
	seeds := flag.String("seeds", "", "addresses of any replicas")
	listen := flag.String("listen", "", "this replica's address")
	dir := flag.String("data", "", "this replica's directory")
	flag.Parse()
	credentials, err := auth.Files("node.crt", "node.key", "ca.crt")
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	r, err := embedded.Open(ctx, embedded.Config{
		Voters: &embedded.Voters{Name: "reports", Seeds: []string{*seeds}},
		Node:   node.Config{Listen: *listen, Dir: *dir, TLS: &auth.TLS{Credentials: credentials}},
	})
	if err != nil {
		log.Fatal(err)
	}
	for ctx.Err() == nil && r.Err() == nil {
		if err := report(ctx, r.Locks()); err != nil {
			log.Print(err)
			time.Sleep(time.Second)
		}
	}
	failure := r.Err()
	if err := errors.Join(failure, r.Close()); err != nil {
		log.Fatal(err)
	}
}

func report(ctx context.Context, locks *lock.Locks) error {
	ctx, unlock, err := locks.Lock(ctx, "report")
	if err != nil {
		return err
	}
	defer unlock()
	token, err := lock.Held(ctx)
	if err != nil {
		return err
	}
	fmt.Println("process", os.Getpid(), "locked with token", token)
	defer fmt.Println("process", os.Getpid(), "done with token", token)
	select {
	case <-time.After(6 * time.Second): // This stands for your work.
		return nil
	case <-ctx.Done(): // The lock is lost, or the program is stopping.
		return context.Cause(ctx)
	}
}
