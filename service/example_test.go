package service_test

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"sync/atomic"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/service"
)

// This program counts each page's visits in the memory of one replica. Without flags it runs
// alone, at http://127.0.0.1:8001. With --seeds, its replicas form a fleet.
func Example() {
	ctx := service.SignalContext()
	replica, err := service.Start(ctx, "visits", service.Parse())
	if err != nil {
		log.Fatal(err)
	}
	pages, err := service.Join(ctx, replica, fleet.Config[*atomic.Int64]{
		Tenants: fleet.OnDemand(fleet.Demand{}),
		Open: func(context.Context, string, *holder.Lease) (*atomic.Int64, error) {
			return new(atomic.Int64), nil // a real service loads the page's state here
		},
	})
	if err != nil {
		log.Fatal(err, replica.Close())
	}
	mux := http.NewServeMux()
	mux.Handle("POST /{page}", pages.Handle(fleet.PathValue("page"), func(w http.ResponseWriter, _ *http.Request, visits *atomic.Int64) error {
		_, err := fmt.Fprintln(w, visits.Add(1))
		return err
	}))
	if err := replica.Serve(ctx, mux); err != nil {
		log.Fatal(err)
	}
}

// A job finishes its batch after a cancellation. The next replica starts only afterwards.
func ExampleReplica_Go() {
	ctx := service.SignalContext()
	replica, err := service.Start(ctx, "inbox", service.Parse())
	if err != nil {
		log.Fatal(err)
	}
	replica.Go(func(ctx context.Context) error {
		for {
			err := replica.Locks().Campaign(ctx, "inbox-digest", func(leading context.Context) error {
				for leading.Err() == nil {
					time.Sleep(time.Second) // one batch
				}
				return nil
			})
			if ctx.Err() != nil {
				return nil
			}
			slog.Warn("the job has stopped; retrying", "error", err)
			time.Sleep(time.Second)
		}
	})
	// Call service.Join and replica.Serve, as in the package's example.
}
