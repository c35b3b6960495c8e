package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/internal/fleet/operate"
	"example.com/tenure/internal/fleet/state"
)

// drainWithin drains a replica with a deadline, and returns how long that took.
func (r *replica) drainWithin(limit time.Duration) time.Duration {
	ctx, cancel := context.WithTimeout(r.Context(), limit)
	defer cancel()
	began := time.Now()
	r.must(r.Drain(ctx))
	return time.Since(began)
}

// expectNoPause sends short requests for a while, none of which may wait for over a second.
func (r *replica) expectNoPause(tenant string, length time.Duration) {
	for end := time.Now().Add(length); time.Now().Before(end); time.Sleep(330 * time.Millisecond) {
		began := time.Now()
		r.expect(tenant, 200)
		if took := time.Since(began); took > time.Second {
			r.Errorf("a short request took %v", took)
		}
	}
}

// A taker gives up after 30 s, and the drain closes its tenants itself after 35 s.
func TestDrainUsesItsDeadline(t *testing.T) {
	for _, left := range []time.Duration{12 * time.Second, 30 * time.Second, 30*time.Second + 10*time.Millisecond, 35 * time.Second, 75 * time.Second} {
		threeReplicas(t, withDefaults, func(w *world, tenant string, owner *replica, others []*replica) {
			var running sync.WaitGroup
			running.Go(func() { w.must(w.work(tenant, 10*time.Second+left, false)) })
			time.Sleep(10 * time.Second)
			running.Go(func() { others[0].expectNoPause(tenant, left+5*time.Second) })
			if took := owner.drainWithin(100 * time.Second); took > left+2*time.Second {
				w.Errorf("with a request that needed %v, the drain took %v", left, took)
			}
			running.Wait()
		})
	}
}

func TestEndlessRequestLeavesTimeForTheOthers(t *testing.T) {
	for _, limit := range []time.Duration{25 * time.Second, 45 * time.Second, 60 * time.Second} {
		threeReplicas(t, withDefaults, func(w *world, tenant string, owner *replica, _ []*replica) {
			var running sync.WaitGroup
			running.Go(func() { _ = w.work(tenant, time.Hour, false) })
			time.Sleep(2 * time.Second)
			running.Go(func() { owner.drainWithin(limit) })
			for end := time.Now().Add(limit - 3*time.Second); time.Now().Before(end); time.Sleep(700 * time.Millisecond) {
				running.Go(func() {
					if err := owner.Do(w.Context(), tenant, func(ctx context.Context, _ *book) error { return finish(ctx, 15*time.Second) }); errors.Is(err, errCutOff) {
						w.Errorf("in a drain of %v: %v", limit, err)
					}
				})
			}
			running.Wait()
		})
	}
}

func TestLongRequestThatBeginsInADrainFinishes(t *testing.T) {
	threeReplicas(t, withDefaults, func(w *world, tenant string, owner *replica, _ []*replica) {
		var running sync.WaitGroup
		running.Go(func() { w.must(w.work(tenant, 10*time.Second, false)) })
		time.Sleep(2 * time.Second)
		running.Go(func() { owner.drainWithin(50 * time.Second) })
		time.Sleep(6 * time.Second)
		w.must(w.work(tenant, 20*time.Second, false))
		running.Wait()
	})
}

// A failingLog fails its test for each line.
type failingLog struct{ testing.TB }

func (l failingLog) Write(line []byte) (int, error) {
	l.Errorf("unexpected log line: %s", strings.TrimSpace(string(line)))
	return len(line), nil
}

func TestBalanceCutsNoRequest(t *testing.T) {
	for _, patience := range []time.Duration{0, fleet.DefaultPatience} {
		change := func(c *fleet.Config[*book]) {
			c.Patience = patience
			c.HungAfter = -1
			c.Logger = hclog.New(&hclog.LoggerOptions{Output: failingLog{t}, Level: hclog.Warn})
		}
		for mode, configure := range map[string]func(*world){"listed": func(w *world) { w.change = change }, "on demand": onDemand(fleet.Demand{Idle: time.Hour}, change)} {
			t.Run(fmt.Sprint(mode, patience), func(t *testing.T) {
				inWorld(t, 1, 2, configure, func(w *world, all []*replica) {
					always, often := w.names[0], w.names[1]
					all[0].expect(always, 200)
					all[0].expect(often, 200)
					var running sync.WaitGroup
					running.Go(func() { w.must(w.work(always, 10*time.Minute, false)) })
					running.Go(func() { w.must(w.work(often, 5*time.Minute, false)) })
					time.Sleep(2 * time.Second)
					next := w.join("r2")
					next.expectNoPause(always, 9*time.Minute)
					if w.ownerOf(always) != all[0] || w.ownerOf(often) != next {
						w.Errorf("the planner has not moved the other tenant: %v", w.loads())
					}
					running.Wait()
				})
			})
		}
	}
}

// beginWaitingMove makes all tenants busy, adds the replica r2, and returns a tenant that is to move there.
func (w *world) beginWaitingMove() string {
	for _, name := range w.names {
		go w.work(name, time.Hour, false)
	}
	time.Sleep(5 * time.Minute)
	w.join("r2")
	for ; ; time.Sleep(time.Second) {
		if moves, _ := w.store.List(w.Context(), tenure.Listing{Prefix: "books/move/"}); len(moves.Views) > 0 {
			return strings.TrimPrefix(moves.Views[0].Record.Key, "books/move/")
		}
	}
}

func TestOperatorOverridesAWaitingMove(t *testing.T) {
	inWorld(t, 1, 2, asIs, func(w *world, _ []*replica) {
		tenant, target := w.beginWaitingMove(), w.join("r3")
		status, err := state.ReadStatus(w.Context(), w.store, "books")
		w.must(err)
		ctx, cancel := context.WithTimeout(w.Context(), 7*time.Second) // The request gets 4 s, and a second move follows.
		defer cancel()
		w.must(operate.Tenant{Cluster: w.store, Fleet: status, Name: tenant}.Move(ctx, "r3"))
		time.Sleep(time.Second)
		if w.ownerOf(tenant) != target {
			w.Errorf("the loads are %v", w.loads())
		}
	})
}

func TestCordonEndsTheWaitOfAMoveForBalance(t *testing.T) {
	inWorld(t, 1, 2, asIs, func(w *world, all []*replica) {
		w.beginWaitingMove()
		w.must(fleet.Cordon(w.Context(), w.store, "books", all[0].name))
		time.Sleep(6 * time.Second)
		if loads := w.loads(); loads["r2"] != 2 {
			w.Errorf("after the cordon, the loads are %v", loads)
		}
	})
}

func TestCloseTimeoutCancelsNoRequestSooner(t *testing.T) {
	slowClose := func(c *fleet.Config[*book]) {
		closeBook := c.Close
		c.CloseTimeout = 45 * time.Second
		c.Close = func(b *book) error {
			time.Sleep(40 * time.Second)
			return closeBook(b)
		}
	}
	threeReplicas(t, slowClose, func(w *world, tenant string, owner *replica, others []*replica) {
		var running sync.WaitGroup
		running.Go(func() { w.must(w.work(tenant, 15*time.Second, false)) })
		time.Sleep(100 * time.Millisecond)
		running.Go(func() { owner.drainWithin(time.Minute) })
		time.Sleep(10 * time.Second)
		others[0].expect(tenant, 200)
		running.Wait()
	})
}

func TestLastReplicaDoesNotProlongItsDrain(t *testing.T) {
	inWorld(t, 1, 2, asIs, func(w *world, all []*replica) {
		go w.work(w.names[0], time.Hour, false)
		time.Sleep(16 * time.Second)
		if took := all[0].drainWithin(50 * time.Second); took > 5*time.Second {
			w.Errorf("the drain took %v", took)
		}
	})
}

func TestWaitingMoveRarelyPausesItsTenant(t *testing.T) {
	inWorld(t, 1, 2, asIs, func(w *world, all []*replica) {
		var running sync.WaitGroup
		var pauses atomic.Int32
		w.join("r2")
		for range 300 {
			for _, name := range w.names {
				running.Go(func() {
					began := time.Now()
					_ = all[0].Do(w.Context(), name, func(ctx context.Context, _ *book) error {
						if time.Since(began) > 0 {
							pauses.Add(1)
						}
						return nil
					})
				})
				running.Go(func() {
					time.Sleep(300 * time.Millisecond)
					_ = all[0].Do(w.Context(), name, func(ctx context.Context, _ *book) error { return finish(ctx, 1500*time.Millisecond) })
				})
			}
			time.Sleep(time.Second)
		}
		running.Wait()
		if pauses.Load() > 10 { // Each attempt takes 30 s, and may cause one.
			w.Errorf("%d requests have waited", pauses.Load())
		}
	})
}

func TestRequestThatEndsAsItsTakerGivesUp(t *testing.T) {
	for _, early := range []time.Duration{-time.Millisecond, 0, time.Millisecond} {
		inWorld(t, 1, 2, asIs, func(w *world, all []*replica) {
			ctx, end := context.WithCancel(w.Context())
			defer end()
			for _, name := range w.names {
				go all[0].Do(w.Context(), name, func(context.Context, *book) error { <-ctx.Done(); return nil })
			}
			moving := make(chan string, 10)
			w.change = func(c *fleet.Config[*book]) {
				c.Warm = func(attempt context.Context, name string) error {
					deadline, _ := attempt.Deadline()
					time.AfterFunc(time.Until(deadline)-early, end)
					moving <- name
					return nil
				}
			}
			w.join("r2").expectNoPause(<-moving, 45*time.Second)
		})
	}
}
