package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/bench/cluster"
	"example.com/tenure/bench/contender"
	"example.com/tenure/bench/internal/replica"
	"example.com/tenure/bench/report"
	fleets "example.com/tenure/fleet"
)

const (
	wakeCapacity   = float64(fleets.DefaultMaxOpening*time.Second) / float64(replica.SlowOpen) // per second
	regularTenants = 50
	regularRate    = 200 // requests per second
)

// overload offers one replica new tenants at multiples of its capacity, while regular
// tenants get steady requests. The last step shows whether it has recovered.
func (b *Bench) overload(ctx context.Context) error {
	c, err := b.start(ctx, cluster.Tenure)
	if err != nil {
		return err
	}
	defer c.Close()
	all, err := startReplicas(1, replica.Spec{System: replica.Overloaded, Fleet: "overload", Servers: c.Addrs, Tenants: 1000})
	if err != nil {
		return err
	}
	defer all.kill()
	call := func(tenant string) error { _, err := post(ctx, all[0], tenant); return err }
	if err := inParallel(regularTenants, func(i int) error { return call(replica.TenantName(i)) }); err != nil {
		return err
	}
	var woken atomic.Int64
	step := func(multiple float64) (wakes, regular outcome) {
		var both sync.WaitGroup
		both.Go(func() {
			wakes = offer(multiple*wakeCapacity, b.Window, func() error { return call(fmt.Sprint("new-", woken.Add(1))) })
		})
		regular = offer(regularRate, b.Window, func() error { return call(replica.TenantName(rand.IntN(regularTenants))) })
		both.Wait()
		return wakes, regular
	}
	for _, multiple := range []float64{0.5, 0.75, 1, 1.5, 2, 4} {
		wakes, regular := step(multiple)
		offered := fmt.Sprint(multiple*wakeCapacity, report.Offered)
		b.Results.Add("overload/wakes", offered, "1/s", wakes.rate)
		b.Results.Add("overload/regular/failed", offered, "%", regular.failedPercent)
	}
	wakes, regular := step(0.5)
	b.Results.Add("overload/afterwards/failed", contender.Tenure, "%", max(wakes.failedPercent, regular.failedPercent))
	return nil
}

// An outcome describes the requests of one call of offer.
type outcome struct {
	rate          float64 // successes per second, in the second half of the window
	failedPercent float64
}

// offer starts requests at a fixed rate, however long they take, and waits for them.
func offer(rate float64, window time.Duration, request func() error) outcome {
	var completed, failed atomic.Int64
	var requests sync.WaitGroup
	began, count := time.Now(), int(rate*window.Seconds())
	for i := range count {
		time.Sleep(time.Until(began.Add(window * time.Duration(i) / time.Duration(count))))
		requests.Go(func() {
			if err := request(); err != nil {
				failed.Add(1)
			} else if elapsed := time.Since(began); elapsed >= window/2 && elapsed < window {
				completed.Add(1)
			}
		})
	}
	requests.Wait()
	return outcome{float64(completed.Load()) / (window / 2).Seconds(), 100 * float64(failed.Load()) / float64(count)}
}
