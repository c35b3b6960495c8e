package fleet_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/longtest"
)

// Goal: all replicas see a new tenant that none of them may own, even after the planner has changed. Its
// requests get a retryable error until it is no longer listed.
func nobodyCanHaveIt(t *testing.T) {
	inWorld(t, 3, 10, asIs, func(w *world, all []*replica) {
		for _, r := range all {
			if err := fleet.Cordon(w.Context(), w.store, "books", r.name); err != nil {
				t.Error(err)
			}
		}
		set := func(names []string) {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.names = names
		}
		full := w.names
		set(append(slices.Clone(full), "new"))
		listed := time.Now().Add(time.Minute)
		time.Sleep(2 * time.Minute)
		planner := slices.IndexFunc(all, (*replica).plans)
		all[planner].leave()
		all = slices.Delete(all, planner, planner+1)
		time.Sleep(time.Minute)
		check := func(who string, s fleet.Status) {
			i := slices.IndexFunc(s.Unserved, func(u fleet.Unserved) bool { return u.Tenant == "new" })
			if s.Tenants != 11 || i < 0 || s.Unserved[i].Last != "" || s.Unserved[i].Since.After(listed) || s.Unserved[i].Since.IsZero() {
				t.Errorf("%s sees %d tenants, and that nobody serves %+v", who, s.Tenants, s.Unserved)
			}
		}
		for _, r := range all {
			check(r.name, r.Status())
			if status, answer := r.post("new"); status != http.StatusServiceUnavailable {
				t.Errorf("%s answers %d %s", r.name, status, answer)
			}
		}
		s, err := fleet.ReadStatus(w.Context(), w.store, "books")
		check("who looks at the leases", s)
		if err != nil {
			t.Error(err)
		}
		set(full)
		time.Sleep(2 * time.Minute)
		if status, answer := all[0].post("new"); status != http.StatusNotFound || all[0].Status().Tenants != 10 {
			t.Errorf("of a tenant that no list has there is %d %s", status, answer)
		}
	})
}

// Goal: the status shows since when a tenant has been unserved, even if many tenants are.
func manyAreUnserved(t *testing.T) {
	longtest.Require(t)
	inWorld(t, 2, 1500, func(w *world) {
		for _, name := range w.names[:1300] {
			w.broken[name] = ""
		}
	}, func(w *world, _ []*replica) {
		time.Sleep(time.Minute)
		s, err := fleet.ReadStatus(w.Context(), w.store, "books")
		unknown := slices.ContainsFunc(s.Unserved, func(u fleet.Unserved) bool { return u.Since.IsZero() })
		if err != nil || len(s.Unserved) < 1100 || unknown {
			t.Errorf("nobody serves %+v, %v", s.Unserved, err)
		}
	})
}

// Goal: the status shows since when tenants have been unserved even after the last replica has died or left.
// The next replica to join sees that time too.
func nobodyIsLeft(t *testing.T) {
	skipIfShort(t)
	for how, end := range map[string]func(*replica){"died": (*replica).kill, "left": (*replica).leave} {
		inWorld(t, 1, 3000, asIs, func(w *world, all []*replica) {
			ended := time.Now()
			end(all[0])
			time.Sleep(time.Minute)
			check := func(who string, s fleet.Status, err error) {
				other := slices.ContainsFunc(s.Unserved, func(u fleet.Unserved) bool {
					return u.Last != "r1" || u.Since.Before(ended) || u.Since.Sub(ended) > holder.DefaultTTL
				})
				if err != nil || len(s.Unserved) != 3000 || other {
					t.Errorf("%v after the last has %s %s sees that nobody serves %d, the first %+v, %v", time.Since(ended), how, who, len(s.Unserved), s.Unserved[:min(len(s.Unserved), 1)], err)
				}
			}
			s, err := fleet.ReadStatus(w.Context(), w.store, "books")
			check("who looks at the leases", s, err)
			next := w.join("r2")
			check("the next", next.Status(), nil)
		})
	}
}

// Goal: the status shows the source, the target and the reason of a move. The planner logs one line for the
// moves that it plans together.
func whyItMoves(t *testing.T) {
	var log logBuffer
	inWorld(t, 2, 20, func(w *world) {
		slowWarm(4 * time.Second)(w)
		warm := w.change
		logger := hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Info})
		w.change = func(c *fleet.Config[*book]) { warm(c); c.Logger = logger }
	}, func(w *world, all []*replica) {
		look := func(from, to, why string) {
			time.Sleep(time.Second)
			s, err := fleet.ReadStatus(w.Context(), w.store, "books")
			for _, moves := range [][]fleet.Move{s.Moves, all[0].Status().Moves} {
				other := slices.ContainsFunc(moves, func(m fleet.Move) bool { return m.From != from || m.To != to || m.Why != why })
				if len(moves) != 10 || other || err != nil {
					t.Errorf("want 10 tenants to move from %s to %s: %s; there are %+v, %v", from, to, why, moves, err)
				}
			}
			if line := fmt.Sprintf("planned tenant moves: number=10 why=%s", why); strings.Count(log.String(), line) != 1 {
				t.Errorf("want one line with %q in %s", line, log.String())
			}
		}
		if err := fleet.Cordon(w.Context(), w.store, "books", "r1"); err != nil {
			t.Error(err)
		}
		look("r1", "r2", "cordoned")
		time.Sleep(10 * time.Second)
		if err := fleet.Uncordon(w.Context(), w.store, "books", "r1"); err != nil {
			t.Error(err)
		}
		for len(all[0].Status().Moves) == 0 {
			time.Sleep(100 * time.Millisecond)
		}
		look("r2", "r1", "balance")
		time.Sleep(10 * time.Second)
		go func() { _ = all[1].drain() }()
		look("r2", "r1", "leaving")
	})
}
