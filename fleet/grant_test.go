package fleet_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// Goal: a replica that may have no tenants, and is given one all the same, gives it
// back, and another one serves it.
func grantToTheCordoned(t *testing.T) {
	inWorld(t, 3, 30, asIs, func(w *world, all []*replica) {
		if err := fleet.Cordon(w.Context(), w.store, "books", "r2"); err != nil {
			w.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		replicas := all[0].Status().Replicas
		cordoned := replicas[slices.IndexFunc(replicas, func(r fleet.Replica) bool { return r.Replica == "r2" })]
		given := w.store.Acquire(w.Context(), tenure.AcquireRequest{
			Owner: cordoned.Owner, Asks: []tenure.Ask{{Key: "books/t/given", RequestID: "given", TTL: time.Minute}},
		})
		if given[0].Err != nil {
			w.Fatal(given[0].Err)
		}
		time.Sleep(5 * time.Second)
		if o, served := all[0].Owner("given"); !served || o.Replica == "r2" {
			w.Errorf("the tenant is served: %v, by %+v", served, o)
		}
	})
}

// Goal: a tenant that is released to a replica which does not wait for it any
// more is served by somebody at once.
func nobodyWaitsForAGrant(t *testing.T) {
	inWorld(t, 2, 10, asIs, func(w *world, all []*replica) {
		from := w.owner(all, w.names[0])
		w.mu.Lock()
		lease := w.open[w.names[0]].lease
		w.open[w.names[0]].closed = true // by this test, in the place of its replica
		w.mu.Unlock()
		for _, to := range from.Status().Replicas {
			if to.Replica != from.name {
				if err := lease.ReleaseTo(w.Context(), tenure.Successor{Owner: to.Owner, RequestID: "move-1", TTL: holder.DefaultTTL}); err != nil {
					t.Error(err)
				}
			}
		}
		time.Sleep(time.Second)
		if w.total() != 10 {
			t.Errorf("%d tenants are served", w.total())
		}
	})
}

// Goal: a replica that queues for the tenant of one which may be dead, and is given
// it in another way, serves it.
func givenWhileItQueues(t *testing.T) {
	inWorld(t, 2, 10, asIs, func(w *world, all []*replica) {
		from, to := all[0], all[1]
		status := to.Status().Replicas
		owner := status[slices.IndexFunc(status, func(r fleet.Replica) bool { return r.Replica == to.name })].Owner
		w.mu.Lock()
		given := w.open[w.names[slices.IndexFunc(w.names, func(name string) bool { return w.open[name].at == from })]]
		lease := given.lease
		given.closed = true // by this test, in the place of its replica
		w.mu.Unlock()
		from.link.set(false)
		for served := true; served; _, served = to.Owner(given.tenant) {
			time.Sleep(10 * time.Millisecond) // until its renewals are overdue
		}
		time.Sleep(100 * time.Millisecond)
		released := w.store.Release(w.Context(), tenure.ReleaseRequest{Owner: lease.Owner(), Endings: []tenure.Ending{{
			Key: lease.Key(), Epoch: lease.Epoch(), Successor: tenure.Successor{Owner: owner, RequestID: "given", TTL: holder.DefaultTTL},
		}}})
		// In rare cases, the lease has already expired and gone to the queued replica.
		if released[0].Err != nil {
			if !errors.Is(released[0].Err, tenure.ErrLost) {
				t.Error(released[0].Err)
			}
			return
		}
		time.Sleep(holder.DefaultTTL * 7 / 10) // before that grant expires
		if o, _ := to.Owner(given.tenant); !o.Here {
			t.Errorf("served are %v", w.loads())
		}
	})
}

// Goal: a replica that is given a tenant while it gives it back serves it.
func givenWhileItGivesBack(t *testing.T) {
	for range 20 {
		inWorld(t, 2, 10, asIs, func(w *world, all []*replica) {
			status := all[0].Status().Replicas
			owner := status[slices.IndexFunc(status, func(r fleet.Replica) bool { return r.Replica == "r2" })].Owner
			if err := fleet.Cordon(w.Context(), w.store, "books", "r2"); err != nil {
				t.Error(err)
			}
			time.Sleep(20 * time.Second)
			all[1].delay(100*time.Millisecond, 0)
			ask := tenure.AcquireRequest{Owner: owner, Asks: []tenure.Ask{{Key: "books/t/given", RequestID: "one", TTL: time.Minute}}}
			epoch := w.store.Acquire(w.Context(), ask)[0].Grant.Record.Epoch
			time.Sleep(110 * time.Millisecond)
			all[1].delay(0, 0)
			w.store.Release(w.Context(), tenure.ReleaseRequest{Owner: owner, Endings: []tenure.Ending{{
				Key: "books/t/given", Epoch: epoch, Successor: tenure.Successor{Owner: owner, RequestID: "two", TTL: time.Minute},
			}}})
			if err := fleet.Uncordon(w.Context(), w.store, "books", "r2"); err != nil {
				t.Error(err)
			}
			time.Sleep(holder.DefaultTTL)
			if w.total() != 11 {
				t.Errorf("served are %v", w.loads())
			}
		})
	}
}
