package clientgo_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"k8s.io/client-go/tools/leaderelection"

	"example.com/tenure/holder/holdertest"
	"example.com/tenure/integrations/clientgo"
)

func Example() {
	cluster, hostname := cluster{holdertest.NewStore(nil)}, "pod-0"
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	callbacks := leaderelection.LeaderCallbacks{
		OnStartedLeading: func(context.Context) { fmt.Println("leading"); cancel() },
		OnStoppedLeading: func() {},
	}

	const lease, renew, retry = 15 * time.Second, 10 * time.Second, 2 * time.Second
	if err := clientgo.ValidateTiming(lease, renew, retry); err != nil {
		log.Fatal(err)
	}
	lock := clientgo.New(cluster, "controllers/leader", hostname) // cluster is a node or a client
	leaderelection.RunOrDie(ctx, leaderelection.LeaderElectionConfig{
		Lock: lock, ReleaseOnCancel: true, Callbacks: callbacks,
		LeaseDuration: lease, RenewDeadline: renew, RetryPeriod: retry,
	})
	// Output: leading
}
