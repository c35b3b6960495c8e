package fleet_test

import (
	"context"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

func TestDrainWaitsForForwardedRequestsToCease(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		addr                   string
		traffic, timeout, want time.Duration
	}{
		"no address":       {"", 0, time.Minute, 0},
		"no requests":      {"r1:80", 0, time.Minute, 100 * ms},
		"a late peer":      {"r1:80", 350 * ms, time.Minute, 500 * ms},
		"endless requests": {"r1:80", 2 * time.Second, time.Minute, time.Second},
		"a short timeout":  {"r1:80", 2 * time.Second, 250 * ms, 250 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				w := newWorld(t, 0)
				defer w.end()
				r := &replica{world: w}
				f, err := fleet.Join(t.Context(), fleet.Config[*book]{
					Name: "books", Cluster: w.store, Replica: "r1", Addr: c.addr, Transport: w,
					Tenants: fleet.OnDemand(fleet.Demand{}), Open: r.openBook, Close: r.closeBook, Clock: tenure.MonotonicClock(),
				})
				if err != nil {
					t.Fatal(err)
				}
				defer f.Close()
				ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
				defer cancel()
				forwarded := fleet.Call[*book]{Tenant: "ann", Serve: func(context.Context, *book, *holder.Lease) error { return nil }}
				for at := 45 * ms; at < c.traffic; at += 45 * ms {
					defer time.AfterFunc(at, func() { f.Route(ctx, forwarded) }).Stop()
				}
				began := time.Now()
				if err := f.Drain(ctx); err != nil || time.Since(began) != c.want {
					t.Errorf("Drain returned %v after %v, want nil after %v", err, time.Since(began), c.want)
				}
			})
		})
	}
}
