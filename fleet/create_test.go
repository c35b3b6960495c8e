package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// A registry is a store in which only Create adds a tenant.
type registry struct{ sync.Map }

var errEraseFails = errors.New("the disk is read-only")

func (r *registry) has(tenant string) bool { _, ok := r.Load(tenant); return ok }

func (r *registry) configure(c *fleet.Config[string]) {
	c.Tenants = fleet.OnDemand(fleet.Demand{Exists: func(_ context.Context, tenant string) (bool, error) {
		exists := r.has(tenant) && !strings.HasPrefix(tenant, "refused")
		time.Sleep(10 * time.Millisecond)
		return exists, nil
	}})
	c.Open = func(ctx context.Context, tenant string, _ *holder.Lease) (string, error) {
		switch {
		case fleet.Creating(ctx):
			r.Store(tenant, true)
		case strings.HasPrefix(tenant, "hung"):
			<-ctx.Done()
			return "", ctx.Err()
		case strings.HasPrefix(tenant, "damaged"):
			return "", errors.New("damaged")
		case !r.has(tenant):
			return "", fleet.ErrNoTenant
		}
		return tenant, nil
	}
	c.Erase = func(_ context.Context, tenant string, _ *holder.Lease) error {
		if strings.HasPrefix(tenant, "indelible") {
			return errEraseFails
		}
		r.Delete(tenant)
		return nil
	}
}

func echo(_ context.Context, tenant string, _ int) (string, error) { return tenant, nil }

func TestCreateAndDeleteOnAnyReplica(t *testing.T) {
	callTest(t, func(t *testing.T, c *callFleet) {
		var store registry
		gateway := func(c *fleet.Config[string]) { c.Open, c.Close, c.Erase = nil, nil, nil }
		all := []*callReplica{c.join("r1", true, store.configure), c.join("r2", true, store.configure), c.join("gateway", true, store.configure, gateway)}
		call := registerAll("echo", echo, all...)
		for i := range 18 {
			name, first, second := fmt.Sprint("a&b/", i), all[i%3], all[i/3%3]
			if _, err := call[i%3](t.Context(), name, 0); !errors.Is(err, fleet.ErrNoTenant) {
				t.Fatalf("before Create: %v", err)
			}
			go call[0](t.Context(), name, 0) // its refusal must not reach Create
			time.Sleep(time.Millisecond)
			if err := errors.Join(first.Create(t.Context(), name), second.Create(t.Context(), name)); err != nil || !store.has(name) {
				t.Fatalf("Create: %v", err)
			}
			if err := second.Delete(t.Context(), name); err != nil || store.has(name) {
				t.Fatalf("Delete: %v", err)
			}
			if _, err := call[i%3](t.Context(), name, 0); !errors.Is(err, fleet.ErrNoTenant) {
				t.Fatalf("after Delete: %v", err)
			}
		}
		for _, r := range all {
			if err := r.Delete(t.Context(), "indelible"); err == nil || !strings.Contains(err.Error(), errEraseFails.Error()) {
				t.Errorf("%s: a failed Erase gives %v", r.name, err)
			}
			if err := r.Create(t.Context(), ""); !errors.Is(err, fleet.ErrNoTenant) {
				t.Errorf("%s: an empty name gives %v", r.name, err)
			}
		}
	})
}

// Requests keep arriving for tenants that cannot be served.
func TestDeleteUnusableTenants(t *testing.T) {
	for _, byOrder := range []bool{false, true} {
		callTest(t, func(t *testing.T, c *callFleet) {
			var store registry
			all := []*callReplica{c.join("r1", true, store.configure), c.join("r2", true, store.configure)}
			call := registerAll("echo", echo, all...)
			for i := range 12 {
				name := fmt.Sprint([]string{"refused", "damaged", "hung"}[i%3], i)
				store.Store(name, true)
				stop := repeat(2, func(i int) { call[i](t.Context(), name, 0); time.Sleep(50 * time.Millisecond) })
				time.Sleep(time.Second)
				began := time.Now()
				var err error
				if byOrder {
					err = fleet.DeleteTenant(t.Context(), c.store, "f", name)
				} else {
					err = all[i%2].Delete(t.Context(), name)
				}
				if err != nil || store.has(name) || time.Since(began) > time.Second {
					t.Errorf("%s, by order %t: %v after %v", name, byOrder, err, time.Since(began))
				}
				stop()
			}
		})
	}
}

func TestDeleteWithoutCalls(t *testing.T) {
	callTest(t, func(t *testing.T, c *callFleet) {
		var store registry
		all := []*callReplica{c.join("r1", false, store.configure), c.join("r2", false, store.configure)}
		store.Store("ann", true)
		var elsewhere *fleet.ElsewhereError
		if err := errors.Join(all[0].Create(t.Context(), "bob"), all[1].Create(t.Context(), "bob")); !errors.As(err, &elsewhere) || !store.has("bob") {
			t.Errorf("Create on both replicas: %v", err)
		}
		if err := errors.Join(all[0].Delete(t.Context(), "bob"), all[1].Delete(t.Context(), "bob")); !errors.As(err, &elsewhere) || store.has("bob") {
			t.Errorf("Delete on both replicas: %v", err)
		}
		if err := fleet.DeleteTenant(t.Context(), c.store, "f", "ann"); err != nil || store.has("ann") {
			t.Errorf("DeleteTenant: %v", err)
		}
		if n := all[0].public.Load() + all[1].public.Load(); n > 0 {
			t.Errorf("%d requests reached the public routes", n)
		}
	})
}

func TestDeleteTenantFailures(t *testing.T) {
	failing := &vault{onErase: func(string) error { return errEraseFails }}
	for _, c := range []struct {
		replicas     int
		setup        func(*world)
		tenant, want string
		is           error
	}{
		{1, asIs, "ann", "does not use fleet.OnDemand", errors.ErrUnsupported},
		{1, onDemand(fleet.Demand{}), "ann", "Erase is not set", errors.ErrUnsupported},
		{0, asIs, "", "1 to 256 bytes", tenure.ErrInvalid},
		{0, asIs, "ann", "no replica of fleet books is running", nil},
		{2, onDemand(fleet.Demand{}, failing.configure), "ann", errEraseFails.Error(), nil},
	} {
		inWorld(t, c.replicas, 1, c.setup, func(w *world, _ []*replica) {
			err := fleet.DeleteTenant(w.Context(), w.store, "books", c.tenant)
			if !strings.Contains(fmt.Sprint(err), c.want) || c.is != nil && !errors.Is(err, c.is) {
				t.Errorf("got %v, want %q", err, c.want)
			}
			time.Sleep(time.Second)
			if w.records("order/") != 0 {
				t.Error("the order remains")
			}
		})
	}
}

// The replica sees an order late, and its withdrawal only after it has the lease to erase.
func TestWithdrawnOrderErasesNothing(t *testing.T) {
	var v vault
	inWorld(t, 1, 0, onDemand(fleet.Demand{}, v.configure), func(w *world, all []*replica) {
		v.store(all[0], "account")
		time.Sleep(time.Second)
		all[0].delay(time.Second, 0)
		order := tenure.Ask{Key: "books/order/delete/" + strings.Split(all[0].Status().Replicas[0].Owner, "/")[1] + ".x/ann", RequestID: "x", TTL: time.Minute, OneOff: true}
		w.must(w.store.Acquire(w.Context(), tenure.AcquireRequest{Owner: "books", Asks: []tenure.Ask{order}})[0].Err)
		time.Sleep(1500 * time.Millisecond) // the replica has closed the tenant, and is about to get a new epoch
		w.must(w.store.Release(w.Context(), tenure.ReleaseRequest{Owner: "books", Endings: []tenure.Ending{{Key: order.Key, RequestID: "x"}}})[0].Err)
		time.Sleep(10 * time.Second)
		all[0].delay(0, 0)
		if w.total() != 0 {
			t.Fatal("the replica has not begun the deletion")
		}
		v.expect(all[0], "account")
	})
}

func TestCreateWaitsForAReplicaThatIsStarting(t *testing.T) {
	callTest(t, func(t *testing.T, c *callFleet) {
		var store registry
		first, starting := c.join("r1", true, store.configure), c.join("r2", false, store.configure)
		name := "t"
		for first.Create(t.Context(), name) == nil { // until r2 is responsible
			name += "t"
		}
		time.AfterFunc(time.Second, func() { starting.Close() })
		if err := first.Create(t.Context(), name); err != nil || !store.has(name) {
			t.Errorf("Create has not waited until a replica serves it: %v", err)
		}
	})
}
