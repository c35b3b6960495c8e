package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// A vault is fenced storage for one tenant: it refuses epochs below its seal.
type vault struct {
	mu      sync.Mutex
	seal    uint64
	written uint64 // epoch of text
	text    string
	onErase func(replica string) error // runs before the next Erase only
}

func (v *vault) configure(c *fleet.Config[*book]) {
	open := c.Open
	c.Open = func(ctx context.Context, tenant string, l *holder.Lease) (*book, error) {
		v.mu.Lock()
		v.seal = max(v.seal, l.Epoch())
		v.mu.Unlock()
		return open(ctx, tenant, l)
	}
	c.Erase = func(_ context.Context, _ string, l *holder.Lease) error {
		v.mu.Lock()
		hook := v.onErase
		v.onErase = nil
		v.mu.Unlock()
		if hook != nil {
			if err := hook(c.Replica); err != nil {
				return err
			}
		}
		return v.write(l, "")
	}
}

func (v *vault) write(l *holder.Lease, text string) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if l.Epoch() < v.seal {
		return errors.New("sealed")
	}
	v.seal, v.written, v.text = l.Epoch(), l.Epoch(), text
	return nil
}

// store writes through the fleet and returns the lease that it used.
func (v *vault) store(r *replica, text string) (lease *holder.Lease) {
	r.Helper()
	r.must(r.use("ann", func(_ context.Context, b *book) error { lease = b.lease; return v.write(lease, text) }))
	return lease
}

func (v *vault) expect(r *replica, want string) {
	r.Helper()
	r.must(r.use("ann", func(_ context.Context, b *book) error {
		v.mu.Lock()
		defer v.mu.Unlock()
		if v.text != want || !b.lease.Live(v.written) {
			return fmt.Errorf("read %q (live: %t), want %q", v.text, b.lease.Live(v.written), want)
		}
		return nil
	}))
}

func (r *replica) remove(tenant string) error {
	return r.follow(func(at *replica) error { return at.Delete(r.Context(), tenant) })
}

func TestDeleteSealsTheOldEpoch(t *testing.T) {
	for _, pause := range []time.Duration{0, time.Minute} { // awake, asleep
		var v vault
		inWorld(t, 3, 0, onDemand(fleet.Demand{Idle: time.Second}, v.configure), func(w *world, all []*replica) {
			old := v.store(all[0], "secret")
			time.Sleep(pause)
			w.must(all[1].remove("ann"))
			if v.write(old, "late") == nil {
				t.Error("the former owner can write after the deletion")
			}
			if w.count() != 1 || w.total() != 0 || w.records("t/") != 0 {
				t.Errorf("%d opens, %d open, %d records", w.count(), w.total(), w.records("t/"))
			}
			v.expect(all[2], "")
		})
	}
}

func TestDeleteUnderLoad(t *testing.T) {
	var v vault
	inWorld(t, 3, 0, onDemand(fleet.Demand{Idle: 10 * time.Millisecond}, v.configure, closeTakes(time.Millisecond)), func(w *world, all []*replica) {
		defer repeat(3, func(i int) {
			all[i].expect("ann", 200)
			time.Sleep(rand.N(30 * time.Millisecond))
		})()
		for i := range 50 {
			v.store(all[i%3], "secret")
			time.Sleep(rand.N(20 * time.Millisecond))
			other := make(chan error)
			go func() { other <- all[0].remove("ann") }()
			w.must(errors.Join(all[1].remove("ann"), <-other))
			v.expect(all[2], "")
		}
	})
}

func TestDeleteDamagedTenant(t *testing.T) {
	v := vault{text: "garbage"}
	inWorld(t, 2, 0, onDemand(fleet.Demand{}, v.configure), func(w *world, all []*replica) {
		w.broken["ann"] = ""
		all[0].expect("ann", 503)
		w.must(all[0].remove("ann"))
		if v.text != "" {
			t.Error("the data remains")
		}
	})
}

func TestDeleteReportsFailedErase(t *testing.T) {
	failure := errors.New("disk failure")
	v := vault{onErase: func(string) error { return failure }}
	inWorld(t, 2, 0, onDemand(fleet.Demand{}, v.configure), func(w *world, all []*replica) {
		v.store(all[0], "whole")
		if err := all[0].remove("ann"); !errors.Is(err, failure) {
			t.Errorf("got %v", err)
		}
		v.expect(all[1], "whole")
		w.must(all[0].remove("ann"))
		v.expect(all[1], "")
	})
}

// The replica freezes inside Erase, which to the others is a crash, and resumes
// after the deletion was repeated and the name reused.
func TestDeleteFrozenErase(t *testing.T) {
	var v vault
	inWorld(t, 2, 0, onDemand(fleet.Demand{}, v.configure), func(w *world, all []*replica) {
		v.store(all[0], "whole")
		time.Sleep(time.Second)
		owner := w.owner(all, "ann")
		other := all[1-slices.Index(all, owner)]
		v.onErase = func(string) error { owner.kill(); time.Sleep(time.Minute); return nil }
		var unknown *tenure.UnavailableError
		if err := owner.Delete(w.Context(), "ann"); !errors.As(err, &unknown) || !unknown.MaybeApplied {
			t.Errorf("got %v, want an unknown outcome", err)
		}
		v.expect(other, "whole")
		w.must(other.remove("ann"))
		v.store(other, "new account")
		time.Sleep(2 * time.Minute)
		v.expect(other, "new account")
	})
}

// The first attempt reaches the cluster only after the deletion was repeated at
// another replica and the name was reused.
func TestDeleteGivenUpErasesNothingLater(t *testing.T) {
	var v vault
	inWorld(t, 2, 0, onDemand(fleet.Demand{Idle: time.Second}, v.configure), func(w *world, all []*replica) {
		v.store(all[0], "old account")
		time.Sleep(100 * time.Millisecond)
		first := w.owner(all, "ann")
		other := all[1-slices.Index(all, first)]
		time.Sleep(2 * time.Second)
		first.link.set(false)
		ctx, cancel := context.WithTimeout(w.Context(), time.Second)
		defer cancel()
		if err := first.Delete(ctx, "ann"); !errors.Is(err, tenure.ErrUnavailable) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(holder.DefaultTTL)
		w.must(other.remove("ann"))
		v.store(other, "new account")
		time.Sleep(2 * time.Second)
		first.link.set(true)
		time.Sleep(time.Minute)
		v.expect(other, "new account")
	})
}

func TestDeleteHangingTenant(t *testing.T) {
	var v vault
	inWorld(t, 2, 0, onDemand(fleet.Demand{}, v.configure, closeTakes(2*time.Minute)), func(w *world, all []*replica) {
		v.store(all[0], "secret")
		ctx, cancel := context.WithTimeout(w.Context(), time.Minute)
		defer cancel()
		if err := all[0].follow(func(at *replica) error { return at.Delete(ctx, "ann") }); err != nil || v.text != "" {
			t.Errorf("error %v, data %q", err, v.text)
		}
		time.Sleep(2 * time.Minute)
	})
}

func TestDeleteDuringOutage(t *testing.T) {
	inWorld(t, 1, 0, onDemand(fleet.Demand{}, new(vault).configure), func(_ *world, all []*replica) {
		all[0].link.set(false)
		defer all[0].link.set(true)
		began := time.Now()
		if err := all[0].remove("ann"); !errors.Is(err, tenure.ErrUnavailable) || time.Since(began) > 31*time.Second {
			t.Errorf("got %v after %v", err, time.Since(began))
		}
	})
}

func TestDeleteRefusals(t *testing.T) {
	for want, setup := range map[string]func(*world){
		"from the list":    asIs,
		"Erase is not set": onDemand(fleet.Demand{}),
		"wait for itself":  onDemand(fleet.Demand{}, new(vault).configure),
	} {
		inWorld(t, 1, 1, setup, func(w *world, all []*replica) {
			err := all[0].use(w.names[0], func(ctx context.Context, b *book) error { return all[0].Delete(ctx, b.tenant) })
			if !errors.Is(err, errors.ErrUnsupported) || !strings.Contains(err.Error(), want) || w.total() != 1 {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
}

// A replica drains while its tenants are deleted, so some moves are pending at each stage.
func TestMoveRevivesNoDeletedTenant(t *testing.T) {
	var erased sync.Map
	slowErase := func(c *fleet.Config[*book]) {
		c.Erase = func(_ context.Context, tenant string, _ *holder.Lease) error {
			time.Sleep(20 * time.Millisecond)
			erased.Store(tenant, true)
			return nil
		}
	}
	check := beforeOpen(func(replica, tenant string) error {
		if _, ok := erased.Load(tenant); ok {
			t.Errorf("%s has opened %s after its deletion", replica, tenant)
		}
		return nil
	})
	inWorld(t, 1, 40, onDemand(fleet.Demand{}, slowErase, check, closeTakes(10*time.Millisecond)), func(w *world, all []*replica) {
		for _, name := range w.names {
			all[0].expect(name, 200)
		}
		w.join("r2")
		time.Sleep(2 * time.Second)
		var deletions sync.WaitGroup
		for i, name := range w.names {
			deletions.Go(func() {
				time.Sleep(time.Duration(i) * 2 * time.Millisecond)
				if err := all[0].remove(name); err != nil {
					t.Error(err)
				}
			})
		}
		w.must(all[0].drain())
		deletions.Wait()
		time.Sleep(time.Second)
		if w.total()+w.records("t/")+w.records("move/") != 0 {
			t.Errorf("%d tenants are open, with %d leases and %d moves", w.total(), w.records("t/"), w.records("move/"))
		}
	})
}
