package fleet_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"example.com/tenure/fleet"
)

// delayedMove returns the tenant's entry in a replica's status.
func (r *replica) delayedMove(tenant string) (move fleet.DelayedMove, listed bool) {
	moves := r.Status().DelayedMoves
	if i := slices.IndexFunc(moves, func(m fleet.DelayedMove) bool { return m.Tenant == tenant }); i >= 0 {
		return moves[i], true
	}
	return fleet.DelayedMove{}, false
}

// awaitDelayedMove returns the first move that a replica's status lists.
func (r *replica) awaitDelayedMove() fleet.DelayedMove {
	r.Helper()
	for range 300 {
		if moves := r.Status().DelayedMoves; len(moves) > 0 {
			return moves[0]
		}
		time.Sleep(time.Second)
	}
	r.Fatalf("the status lists no delayed move, and the loads are %v", r.loads())
	return fleet.DelayedMove{}
}

// route changes the replicas to which the load balancer sends requests.
func (tr *traffic) route(entries ...*replica) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.entries = entries
}

// attract starts a second replica, and sends all further requests there.
func (tr *traffic) attract() *replica {
	next := tr.add(tr.join("r2"))
	tr.route(next)
	return next
}

// neverWarm makes every attempt to move a tenant fail at its target.
func neverWarm(c *fleet.Config[*book]) {
	c.Warm = func(ctx context.Context, _ string) error { <-ctx.Done(); return ctx.Err() }
}

// The status lists a move from its first minute on, during its attempts and between them.
func TestDelayedMoveStaysInTheStatus(t *testing.T) {
	shortTTL := func(c *fleet.Config[*book]) { c.TTL = 3 * time.Second }
	// The first tenant weighs as much as the others together.
	weighted := func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Tenants = fleet.Poll(time.Minute, func(ctx context.Context) ([]fleet.Tenant, error) {
				tenants, err := w.list(ctx)
				tenants[0].Weight = len(tenants) - 1
				return tenants, err
			})
		}
	}
	for name, c := range map[string]struct {
		tenants int
		change  func(*world)
		start   func(tr *traffic, first *replica) (target *replica)
	}{
		"affinity, and each hold is lifted": {1, configured(withAffinity), func(tr *traffic, first *replica) *replica {
			next := tr.attract()
			tr.every(time.Second, tr.names[0], 3*time.Second)
			tr.spoilHolds(first, tr.names[0])
			return next
		}},
		"affinity, and the target gives up during Close": {1, configured(withAffinity, shortTTL, closeTakes(4500*time.Millisecond)), func(tr *traffic, _ *replica) *replica {
			next := tr.attract()
			tr.every(time.Second, tr.names[0], 15*time.Second)
			return next
		}},
		"affinity, and long requests prevent a second proposal": {1, configured(withAffinity, warmTakes(20*time.Second)), func(tr *traffic, _ *replica) *replica {
			next := tr.attract()
			tr.every(time.Second, tr.names[0], 0)
			for tr.records("plan/") == 0 {
				time.Sleep(time.Second)
			}
			tr.every(5*time.Second, tr.names[0], time.Minute)
			return next
		}},
		"balance": {2, asIs, func(tr *traffic, _ *replica) *replica {
			for _, tenant := range tr.names {
				tr.every(5*time.Second, tenant, time.Minute)
			}
			return tr.join("r2")
		}},
		"balance of weights, with even numbers of tenants": {4, weighted, func(tr *traffic, _ *replica) *replica {
			next := tr.join("r2")
			for _, tenant := range tr.names[:2] {
				tr.every(5*time.Second, tenant, time.Minute)
			}
			return next
		}},
		"cordon, and the target is never ready": {1, configured(neverWarm), func(tr *traffic, _ *replica) *replica {
			next := tr.join("r2")
			tr.must(fleet.Cordon(tr.Context(), tr.store, "books", "r1"))
			return next
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withBusyTenants(t, c.tenants, c.change, func(tr *traffic, first *replica) {
				next := c.start(tr, first)
				want := next.awaitDelayedMove()
				if age := time.Since(want.Since); age < time.Minute || age > 67*time.Second {
					tr.Errorf("the status first lists the move after %v", age)
				}
				for range 6 * 60 {
					time.Sleep(time.Second)
					got, listed := next.delayedMove(want.Tenant)
					if !listed || got.From != "r1" || !got.Since.Equal(want.Since) || got.Cause == "" {
						tr.Fatalf("after %v, the status has %v, and the loads are %v", time.Since(want.Since), next.Status().DelayedMoves, tr.loads())
					}
				}
			})
		})
	}
}

// An operator must not look for the cause of a move that is no longer needed.
func TestObsoleteMoveLeavesTheStatus(t *testing.T) {
	for name, end := range map[string]func(tr *traffic, first, next *replica){
		"the requests return to the owner": func(tr *traffic, first, _ *replica) { tr.route(first) },
		"the requests scatter":             func(tr *traffic, first, next *replica) { tr.route(first, next) },
		"the target is cordoned": func(tr *traffic, _, _ *replica) {
			tr.must(fleet.Cordon(tr.Context(), tr.store, "books", "r2"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withBusyTenants(t, 1, configured(withAffinity, neverWarm), func(tr *traffic, first *replica) {
				next := tr.attract()
				tr.every(time.Second, tr.names[0], 0)
				next.awaitDelayedMove()
				end(tr, first, next)
				time.Sleep(time.Minute) // The last attempt ends.
				for range 4 * 60 {
					if moves := next.Status().DelayedMoves; len(moves) > 0 {
						tr.Fatalf("the status still has %v", moves)
					}
					time.Sleep(time.Second)
				}
			})
		})
	}
}
