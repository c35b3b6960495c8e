package fleet_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
)

func TestBusyTenantFinishesItsRequests(t *testing.T) {
	for grace, length := range map[time.Duration]time.Duration{0: 15 * time.Second, 20 * time.Second: 10 * time.Second, time.Minute: 30 * time.Second} {
		threeReplicas(t, func(c *fleet.Config[*book]) { c.Grace = grace }, func(w *world, tenant string, owner *replica, _ []*replica) {
			var running sync.WaitGroup
			running.Go(func() {
				time.Sleep(length)
				ctx, cancel := context.WithTimeout(w.Context(), 20*time.Second+grace) // as in a service with a delay of 5 s
				defer cancel()
				w.must(owner.Drain(ctx))
			})
			for end := time.Now().Add(2*length + grace); time.Now().Before(end); time.Sleep(700 * time.Millisecond) {
				running.Go(func() {
					err := owner.Do(w.Context(), tenant, func(ctx context.Context, _ *book) error { return finish(ctx, length) })
					if _, moved := err.(*fleet.ElsewhereError); err != nil && !moved {
						w.Errorf("with a grace of %v, a request of %v got %v", grace, length, err)
					}
				})
			}
			running.Wait()
		})
	}
}

// Held requests wait only for an explicit Patience, so a long request must not outlast it.
func TestExplicitPatienceLimitsThePause(t *testing.T) {
	threeReplicas(t, func(c *fleet.Config[*book]) { c.Patience = fleet.DefaultPatience }, func(w *world, tenant string, owner *replica, others []*replica) {
		go w.work(tenant, 14*time.Second, false)
		time.AfterFunc(time.Second, func() { owner.timeDrain() })
		expectNoFailure(others, tenant, 15*time.Second)
	})
}

// The requests that an earlier release forwards wait only for Patience.
func TestEarlierReleaseLimitsThePause(t *testing.T) {
	threeReplicas(t, withDefaults, func(w *world, tenant string, owner *replica, _ []*replica) {
		member := tenure.Ask{Key: "books/m/old/1?leaving=1&v=4", RequestID: "q", TTL: time.Minute}
		w.must(w.store.Acquire(w.Context(), tenure.AcquireRequest{Owner: "old/1", Asks: []tenure.Ask{member}})[0].Err)
		go w.work(tenant, 14*time.Second, false)
		time.Sleep(time.Second)
		if took := owner.timeDrain(); took > fleet.DefaultPatience {
			w.Errorf("the drain took %v", took)
		}
	})
}

func TestLongRequestsOfMovingTenantsCallEachOther(t *testing.T) {
	inWorld(t, 1, 2, asIs, func(w *world, all []*replica) {
		var running sync.WaitGroup
		for i, name := range w.names {
			running.Go(func() {
				w.must(all[0].Do(w.Context(), name, func(ctx context.Context, _ *book) error {
					time.Sleep(10 * time.Second)
					for range 200 {
						w.must(all[0].Do(ctx, w.names[1-i], func(ctx context.Context, _ *book) error { return finish(ctx, 10*time.Millisecond) }))
					}
					return finish(ctx, time.Second)
				}))
			})
		}
		time.Sleep(time.Second)
		w.join("r2")
		all[0].timeDrain()
		running.Wait()
	})
}

func TestBalancePrefersTenantsWithoutLongRequests(t *testing.T) {
	inWorld(t, 1, 12, asIs, func(w *world, _ []*replica) {
		time.Sleep(5 * time.Minute)
		var running sync.WaitGroup
		for i := 0; i < len(w.names); i += 2 {
			running.Go(func() { w.must(w.work(w.names[i], 5*time.Minute, false)) })
		}
		w.join("r2")
		running.Wait()
		w.spread(2)
	})
}

func TestRolloutMovesTheOnlyTenantOnce(t *testing.T) {
	for range 5 {
		threeReplicas(t, withDefaults, func(w *world, _ string, owner *replica, others []*replica) {
			before := w.count()
			for i, old := range append([]*replica{owner}, others...) {
				time.Sleep(time.Second)
				w.join(fmt.Sprint("new", i))
				time.Sleep(time.Second)
				old.leave()
			}
			if moves := w.count() - before; moves != 1 {
				w.Errorf("the tenant has moved %d times", moves)
			}
		})
	}
}
