package fleet_test

import (
	"context"
	"fmt"
	"log"
	"sync"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

// A trial stands in for a tenant's stored data.
type trial struct {
	mu   sync.Mutex
	ends time.Time // zero once it has ended
}

func Example_alarm() {
	ctx, ann, ended := context.Background(), new(trial), make(chan struct{})
	open := func(context.Context, string, *holder.Lease) (*trial, error) { return ann, nil }
	config := fleet.Config[*trial]{
		Tenants: fleet.OnDemand(fleet.Demand{}),
		Open:    open,
		NextAlarm: func(_ context.Context, t *trial) (time.Time, error) {
			t.mu.Lock()
			defer t.mu.Unlock()
			return t.ends, nil
		},
		Alarm: func(_ context.Context, t *trial) error {
			t.mu.Lock()
			defer t.mu.Unlock()
			if !t.ends.IsZero() && !t.ends.After(time.Now()) { // a request may have just extended it
				fmt.Println("the trial has ended")
				t.ends = time.Time{} // or the time of the next work
			}
			return nil
		},
	}
	alarm := config.Alarm
	config.Alarm = func(ctx context.Context, t *trial) error { defer close(ended); return alarm(ctx, t) }
	config.Name, config.Cluster, config.Replica = "trials", holdertest.NewStore(nil), "r1"
	f, err := fleet.Join(ctx, config)
	if err != nil {
		log.Fatal(err)
	}
	defer f.Close()

	err = f.Do(ctx, "ann", func(_ context.Context, t *trial) error {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.ends = time.Now().Add(10 * time.Millisecond)
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	<-ended
	// Output: the trial has ended
}
