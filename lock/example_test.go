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
