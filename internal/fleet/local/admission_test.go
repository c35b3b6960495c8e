package local

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/internal/fleet/handover"
)

// tryEnter returns nil if the request has to wait.
func tryEnter(ctx context.Context, a *admission, q Query) *request {
	r := &request{route: q.Route}
	if !a.enter(ctx, &q, r) {
		return nil
	}
	return r
}

func TestHoldIsQuietAfterTheLastRequest(t *testing.T) {
	for _, order := range [][]int{{0, 1, 2}, {0, 2, 1}, {1, 0, 2}, {1, 2, 0}, {2, 0, 1}, {2, 1, 0}} {
		a := new(admission)
		var running []*request
		for i := range order {
			running = append(running, tryEnter(t.Context(), a, Query{}))
			running[i].timeout = time.Duration(i) // The timeout identifies the request.
			running[i].ctx.Context = t.Context()
		}
		quiet := a.hold()
		for _, i := range order {
			if isClosed(quiet) || !a.contains(func(q handover.Request) bool { return q.Timeout == running[i].timeout }) || tryEnter(t.Context(), a, Query{}) != nil {
				t.Fatalf("%v: the hold is wrong before request %d leaves", order, i)
			}
			a.leave(running[i])
		}
		if !isClosed(quiet) || a.newest != nil {
			t.Fatalf("%v: the hold is not quiet", order)
		}
	}
}

func TestHoldAdmitsATenantsOwnCallsUntilItIsQuiet(t *testing.T) {
	a, own, q := new(admission), WithInside(t.Context(), "ann"), Query{Tenant: "ann"}
	outer := tryEnter(t.Context(), a, q)
	quiet := a.hold()
	inner := tryEnter(own, a, q)
	if inner == nil || tryEnter(WithInside(t.Context(), "bob"), a, q) != nil {
		t.Fatal("the hold must admit exactly the tenant's own call")
	}
	a.leave(outer)
	if isClosed(quiet) {
		t.Fatal("the hold is quiet during that call")
	}
	a.leave(inner)
	if tryEnter(own, a, q) != nil {
		t.Fatal("a request has entered a tenant that may be closing")
	}
	a.resume()
	if tryEnter(t.Context(), a, q) == nil {
		t.Fatal("no request enters after the hold")
	}
}

func TestStalledHoldAdmitsMoreAndMore(t *testing.T) {
	for _, c := range []struct {
		limit                 relief
		checks                int
		nested, callee, other bool // which waiting requests enter
	}{
		{admitAll, 1, false, false, false},
		{admitAll, 2, true, true, false},
		{admitAll, stallsBeforeAll, true, true, false},
		{admitAll, stallsBeforeAll + 1, true, true, true},
		{admitNested, stallsBeforeAll + 1, true, false, false},
		{admitNone, stallsBeforeAll + 1, false, false, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			a, waiting := new(admission), time.Now()
			tryEnter(t.Context(), a, Query{Route: "caller"})
			a.hold()
			for range c.checks {
				time.Sleep(time.Millisecond)
				a.relieve(c.limit)
			}
			enters := func(ctx context.Context, route string, since time.Time) bool {
				return tryEnter(ctx, a, Query{Tenant: "ann", Route: route, waiting: since}) != nil
			}
			nested := enters(WithNested(t.Context()), "caller", waiting)
			callee := enters(t.Context(), "callee", waiting)
			other := enters(t.Context(), "caller", waiting)
			if nested != c.nested || callee != c.callee || other != c.other {
				t.Errorf("%+v: got %t, %t and %t", c, nested, callee, other)
			}
			if enters(t.Context(), "callee", time.Now()) || enters(t.Context(), "callee", time.Time{}) {
				t.Errorf("%+v: a request that has not waited enters", c)
			}
			if c.nested && a.relieve(c.limit) {
				t.Errorf("%+v: the relief continues after progress", c)
			}
		})
	}
}

func TestBackgroundWorkIsNoActivity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := new(admission)
		a.leave(tryEnter(t.Context(), a, Query{}))
		used := time.Now()
		time.Sleep(time.Second)
		r := tryEnter(t.Context(), a, Query{})
		r.background = true
		if at, busy := a.activity(); !busy || !at.Equal(time.Now()) {
			t.Errorf("during the work: %v, %t", at, busy)
		}
		a.leave(r)
		if at, busy := a.activity(); busy || !at.Equal(used) {
			t.Errorf("after the work: %v, %t", at, busy)
		}
	})
}
