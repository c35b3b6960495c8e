package fleet_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// Goal: requests are forwarded to a replica that was considered dead and has come back unnoticed.
func backUnseen(t *testing.T) {
	inWorld(t, 2, 1, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			if c.Replica == "r2" {
				c.Open = nil // a gateway
			}
			c.Transport = roundTripper(func(r *http.Request) (*http.Response, error) {
				time.Sleep(time.Millisecond)
				if err := r.Context().Err(); err != nil {
					return nil, err
				}
				return w.RoundTrip(r)
			})
		}
	}, func(w *world, all []*replica) {
		owner, gateway := all[0].link, all[1]
		owner.set(false)
		time.Sleep(12 * time.Second)
		gateway.link.set(false)
		time.Sleep(100 * time.Millisecond)
		owner.set(true)
		time.Sleep(2 * time.Second)
		gateway.link.set(true)
		time.Sleep(time.Minute)
		if status, answer := gateway.post(w.names[0]); status != 200 {
			t.Errorf("%d %s", status, answer)
		}
	})
}

// Goal: requests that wait because an owner is late with its renewals go on when it is back.
func lateAndBack(t *testing.T) {
	inWorld(t, 4, 10, asIs, func(w *world, all []*replica) {
		owner := w.owner(all, w.names[0])
		owner.link.set(false)
		for known := true; known; {
			time.Sleep(10 * time.Millisecond)
			_, known = all[0].Owner(w.names[0])
			if owner == all[0] {
				_, known = all[1].Owner(w.names[0])
			}
		}
		time.AfterFunc(100*time.Millisecond, func() { owner.link.set(true) })
		done := make(chan struct{})
		for _, r := range all {
			go func() {
				defer func() { done <- struct{}{} }()
				// A request that reaches the owner before its renewal gets a retryable error.
				if status, answer := r.post(w.names[0]); r != owner && status != 200 && !strings.Contains(answer, "fenced") {
					t.Errorf("%s: %d %s", r.name, status, answer)
				}
			}()
		}
		for range all {
			<-done
		}
	})
}

// Goal: a replica whose Open hangs gets no tenant, even if the key that reports the hang has expired during
// an outage.
func hungThroughAnOutage(t *testing.T) {
	skipIfShort(t)
	var hang chan struct{}
	inWorld(t, 2, 20, func(w *world) {
		hang, w.hangs = make(chan struct{}), true
		w.change = func(c *fleet.Config[*book]) {
			if c.Replica == "r1" {
				c.Open = func(ctx context.Context, _ string, _ *holder.Lease) (*book, error) { <-hang; return nil, ctx.Err() }
			}
		}
	}, func(w *world, all []*replica) {
		defer close(hang)
		time.Sleep(3 * time.Minute)
		all[0].link.set(false)
		time.Sleep(time.Minute)
		all[0].link.set(true)
		time.Sleep(time.Minute)
		w.join("r3")
		time.Sleep(5 * time.Second)
		all[1].kill()
		time.Sleep(5 * time.Minute)
		if loads := w.loads(); loads["r3"] != 20 {
			t.Errorf("served are %v", loads)
		}
	})
}

// Goal: requests that are forwarded to a replica whose exit is not yet known reach the tenant's next owner.
func endedUnseen(t *testing.T) {
	inWorld(t, 2, 10, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			if c.Replica == "gateway" {
				c.Open = nil
			}
		}
	}, func(w *world, all []*replica) {
		gateway := w.join("gateway")
		gateway.delay(20*time.Millisecond, 0)
		if err := all[0].drain(); err != nil {
			t.Error(err)
		}
		if err := all[0].Close(); err != nil {
			t.Error(err)
		}
		for _, name := range w.names {
			if status, answer := gateway.post(name); status != 200 {
				t.Errorf("%s: %d %s", name, status, answer)
			}
		}
	})
}

// Goal: a replica that is cut off and comes back fails no request: those for tenants that others have taken
// over are forwarded to the new owners as soon as it knows that.
func backWithoutItsTenants(t *testing.T) {
	for _, away := range []time.Duration{holder.DefaultTTL - 100*time.Millisecond, 2 * holder.DefaultTTL} {
		inWorld(t, 3, 30, asIs, func(w *world, all []*replica) {
			r := w.owner(all, w.names[0])
			r.link.set(false)
			time.Sleep(away)
			r.link.set(true)
			for range 50 {
				if status, answer := r.post(w.names[0]); status != 200 {
					w.Fatalf("%d %s", status, answer)
				}
				time.Sleep(100 * time.Millisecond)
			}
		})
	}
}
