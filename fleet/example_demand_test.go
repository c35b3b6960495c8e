package fleet_test

import (
	"context"
	"fmt"
	"log"
	"sync/atomic"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

// Tenants open on their first call. A job visits others without evicting them.
func ExampleOnDemand() {
	ctx, cluster := context.Background(), holdertest.NewStore(nil)
	accounts := map[string]bool{"ann": true, "bob": true}

	f, err := fleet.Join(ctx, fleet.Config[*atomic.Int64]{
		Name: "visits", Cluster: cluster, Replica: "r1",
		Tenants: fleet.OnDemand(fleet.Demand{Idle: 10 * time.Minute, MaxOpen: 5000}),
		Open: func(_ context.Context, tenant string, _ *holder.Lease) (*atomic.Int64, error) {
			if !accounts[tenant] {
				return nil, fleet.ErrNoTenant
			}
			return new(atomic.Int64), nil // load the tenant's data here
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer f.Close()

	visit := func(_ context.Context, visits *atomic.Int64) error {
		fmt.Println(visits.Add(1))
		return nil
	}
	fmt.Println(f.Do(ctx, "ann", visit))
	fmt.Println(f.Do(ctx, "eve", visit))
	err = f.Do(fleet.Background(ctx), "bob", visit)
	fmt.Println(err)
	// Output:
	// 1
	// <nil>
	// "eve": the fleet has no such tenant
	// 1
	// <nil>
}
