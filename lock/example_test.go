package lock_test

import (
	"context"
	"fmt"
	"log"

	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/lock"
)

// Only the elected process runs the function. In production, the store is a node or a client.
func ExampleLocks_Campaign() {
	h, err := holder.New(holder.Config{Store: holdertest.NewStore(nil), Replica: "worker-3"})
	if err != nil {
		log.Fatal(err)
	}
	defer h.Close(context.Background())

	err = lock.New(h).Campaign(context.Background(), "scheduler", func(ctx context.Context) error {
		token, err := lock.Held(ctx)
		if err != nil {
			return err
		}
		fmt.Println("leading with token", token)
		return nil // resigns; a real leader works until ctx is cancelled
	})
	fmt.Println(err)
	// Output:
	// leading with token 1
	// <nil>
}

// Up to five callers, in all processes together, hold the key at the same time.
func ExampleLimit() {
	h, err := holder.New(holder.Config{Store: holdertest.NewStore(nil), Replica: "worker-3"})
	if err != nil {
		log.Fatal(err)
	}
	defer h.Close(context.Background())
	locks := lock.New(h)

	for range 3 {
		ctx := context.Background()
		ctx, unlock, err := locks.Lock(ctx, "export", lock.Limit(5))
		if err != nil {
			log.Fatal(err)
		}
		defer unlock()
		fmt.Println("holding", lock.Lease(ctx).Key())
	}
	// Output:
	// holding export
	// holding export#tenure-slot-1
	// holding export#tenure-slot-2
}
