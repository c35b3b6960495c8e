// Command lock takes a lock in a cluster of one replica. It is the first program of the README.
package main

import (
	"context"
	"fmt"
	"log"

	"example.com/tenure/embedded"
	"example.com/tenure/lock"
)

func main() {
	r, err := embedded.Open(context.Background(), embedded.Config{Voters: &embedded.Voters{Name: "reports"}})
	if err != nil {
		log.Fatal(err)
	}
	defer r.Close()
	if err := report(context.Background(), r.Locks()); err != nil {
		log.Print(err)
	}
}

func report(ctx context.Context, locks *lock.Locks) error {
	ctx, unlock, err := locks.Lock(ctx, "report") // ctx is cancelled if the lock is lost
	if err != nil {
		return err
	}
	defer unlock()
	token, err := lock.Held(ctx)
	if err != nil {
		return err
	}
	fmt.Println("locked with token", token)
	return nil
}
