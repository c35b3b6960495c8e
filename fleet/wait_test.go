package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// threeReplicas runs a test with a listed tenant and with an on-demand one.
func threeReplicas(t *testing.T, configure func(*fleet.Config[*book]), test func(w *world, tenant string, owner *replica, others []*replica)) {
	for mode, change := range map[string]func(*world){
		"listed":    func(w *world) { w.change = configure },
		"on demand": onDemand(fleet.Demand{Idle: time.Hour}, configure),
	} {
		t.Run(mode, func(t *testing.T) {
			inWorld(t, 3, 1, change, func(w *world, all []*replica) {
				all[0].expect(w.names[0], 200)
				owner := w.ownerOf(w.names[0])
				test(w, w.names[0], owner, slices.DeleteFunc(slices.Clone(all), func(r *replica) bool { return r == owner }))
			})
		})
	}
}

func withDefaults(*fleet.Config[*book]) {}

// expectNoFailure sends a request to each replica twice per second, without waiting for responses.
func expectNoFailure(entries []*replica, tenant string, during time.Duration) {
	var requests sync.WaitGroup
	for end := time.Now().Add(during); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
		for _, r := range entries {
			requests.Go(func() { r.expect(tenant, 200) })
		}
	}
	requests.Wait()
}

func (w *world) slowDownOpen(d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.openTime = d
}

func TestRequestsWaitForASlowMove(t *testing.T) {
	for _, batch := range []time.Duration{12 * time.Second, 40 * time.Second} {
		threeReplicas(t, func(c *fleet.Config[*book]) {
			closeBook := c.Close
			c.Close = func(b *book) error {
				time.Sleep(4 * time.Second)
				return closeBook(b)
			}
			c.Run = func(ctx context.Context, _ *book) error {
				<-ctx.Done()
				time.Sleep(batch)
				return nil
			}
		}, func(w *world, tenant string, owner *replica, others []*replica) {
			w.slowDownOpen(7 * time.Second)
			go owner.timeDrain()
			expectNoFailure(append(others, owner), tenant, batch+15*time.Second)
		})
	}
}

// A youngNode has just joined its cluster, as after the crash of a voter. It lists every lease with a whole TTL.
type youngNode struct{ fleet.Cluster }

func (n youngNode) List(ctx context.Context, l tenure.Listing) (tenure.Page, error) {
	page, err := n.Cluster.List(ctx, l)
	for i := range page.Views {
		page.Views[i].Remaining = page.Views[i].TTL
	}
	return page, err
}

func TestRequestsWaitForASuccessor(t *testing.T) {
	for _, ttl := range []time.Duration{holder.DefaultTTL, 30 * time.Second} {
		for phase := range 4 {
			threeReplicas(t, func(c *fleet.Config[*book]) {
				c.TTL = ttl
				c.Cluster = youngNode{c.Cluster}
			}, func(w *world, tenant string, owner *replica, others []*replica) {
				time.Sleep(time.Duration(phase) * ttl / 10)
				w.slowDownOpen(7 * time.Second)
				owner.kill()
				expectNoFailure(others, tenant, ttl+10*time.Second)
			})
		}
	}
}

func TestNoLongerWaitWithoutASuccessor(t *testing.T) {
	for name, c := range map[string]struct {
		patience time.Duration
		fault    func(owner *replica, others []*replica)
	}{
		"explicit Patience": {fleet.DefaultPatience, func(owner *replica, _ []*replica) { owner.kill() }},
		"the owner renews": {0, func(owner *replica, _ []*replica) {
			owner.mu.Lock()
			defer owner.mu.Unlock()
			delete(owner.replicas, owner.name+":80")
		}},
		"no leader": {0, func(owner *replica, others []*replica) {
			owner.kill()
			others[0].link.set(false)
			others[1].link.set(false)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			threeReplicas(t, func(cfg *fleet.Config[*book]) { cfg.Patience = c.patience }, func(w *world, tenant string, owner *replica, others []*replica) {
				c.fault(owner, others)
				began := time.Now()
				_, text := others[0].post(tenant)
				if took := time.Since(began); took != fleet.DefaultPatience || !strings.Contains(text, "not applied") {
					w.Errorf("got %q after %v", text, took)
				}
			})
		})
	}
}

// callAround returns a call that succeeds on every replica but the dead one.
func callAround(dead *replica, tenant string, dialTime time.Duration) fleet.Call[*book] {
	return fleet.Call[*book]{
		Tenant: tenant,
		Serve:  func(context.Context, *book, *holder.Lease) error { return nil },
		Forward: func(_ context.Context, to fleet.Hop) (fleet.Outcome, error) {
			if to.Owner.Replica != dead.name {
				return fleet.Done, nil
			}
			time.Sleep(dialTime)
			return fleet.NotExecuted, errors.New("no connection")
		},
	}
}

// Each transport other than HTTP uses Route, and has errors of its own.
func TestOtherTransportsWaitForASuccessor(t *testing.T) {
	threeReplicas(t, withDefaults, func(w *world, tenant string, owner *replica, others []*replica) {
		owner.kill()
		call := callAround(owner, tenant, 0)
		var calls sync.WaitGroup
		calls.Go(func() {
			_, err := others[0].Route(w.Context(), call)
			w.must(err)
		})
		ctx, cancel := context.WithTimeout(w.Context(), 6*time.Second)
		defer cancel()
		began := time.Now()
		if outcome, err := others[0].Route(ctx, call); outcome != fleet.NotExecuted || time.Since(began) != 6*time.Second {
			w.Errorf("a call with a deadline of 6 s ended with %v after %v", err, time.Since(began))
		}
		calls.Wait()
	})
}

func TestSlowDialDoesNotEndTheWait(t *testing.T) {
	threeReplicas(t, withDefaults, func(w *world, tenant string, owner *replica, others []*replica) {
		owner.kill()
		_, err := others[0].Route(w.Context(), callAround(owner, tenant, 6*time.Second))
		w.must(err)
	})
}

func TestStoppingReplicaRefusesBeforeItsDeadline(t *testing.T) {
	threeReplicas(t, func(c *fleet.Config[*book]) {
		c.Run = func(ctx context.Context, _ *book) error {
			<-ctx.Done()
			time.Sleep(20 * time.Second)
			return nil
		}
	}, func(w *world, tenant string, owner *replica, _ []*replica) {
		began := time.Now()
		go owner.drain()
		for range 9 {
			time.Sleep(time.Second)
			go func() {
				if _, text := owner.post(tenant); !strings.Contains(text, "not applied") || time.Since(began) >= 10*time.Second {
					w.Errorf("got %q after %v of a drain of 10 s", text, time.Since(began))
				}
			}()
		}
		time.Sleep(time.Minute)
	})
}

func (r *replica) expectWaiting(want int) {
	r.Helper()
	var metrics strings.Builder
	r.must(r.WriteMetrics(&metrics))
	_, rest, _ := strings.Cut(metrics.String(), "\ntenure_fleet_requests_waiting{fleet=\"books\"} ")
	if got, _, _ := strings.Cut(rest, "\n"); got != fmt.Sprint(want) {
		r.Errorf("%s requests wait, want %d", got, want)
	}
}

func TestBacklogIsLimitedAndPaced(t *testing.T) {
	const requests = 600 // with their headers, they exceed the largest waiting room
	large := strings.Repeat("x", 1<<20)
	threeReplicas(t, withDefaults, func(w *world, tenant string, owner *replica, others []*replica) {
		var running, served, refused atomic.Int32
		for _, r := range others {
			r.mux.Handle("PUT /{tenant}", r.Handle(fleet.PathValue("tenant"), func(http.ResponseWriter, *http.Request, *book) error {
				if n := running.Add(1); n == 65 {
					w.Errorf("%d requests run concurrently", n)
				}
				time.Sleep(10 * time.Millisecond)
				running.Add(-1)
				served.Add(1)
				return nil
			}))
		}
		time.Sleep(time.Minute) // so that all leases of the owner are renewed, and expire, together
		owner.kill()
		var clients sync.WaitGroup
		for range requests {
			clients.Go(func() {
				response, request := httptest.NewRecorder(), httptest.NewRequest("PUT", "/"+tenant, nil)
				request.Header.Set("Cookie", large)
				others[0].mux.ServeHTTP(response, request)
				if strings.Contains(response.Body.String(), "not applied") {
					refused.Add(1)
				}
			})
		}
		synctest.Wait()
		admitted := requests - int(refused.Load())
		time.Sleep(time.Second)
		others[0].expectWaiting(admitted)
		clients.Wait()
		others[0].expectWaiting(0)
		if admitted == 0 || admitted == requests || int(served.Load()) != admitted {
			w.Errorf("%d requests were not refused immediately, and %d were served", admitted, served.Load())
		}
	})
}

func TestTypedCallsWaitForASuccessor(t *testing.T) {
	callTest(t, func(t *testing.T, c *callFleet) {
		cluster := newLink(c.store)
		a, b := c.join("a", true), c.join("b", true, func(cfg *fleet.Config[string]) { cfg.Cluster = cluster })
		where := fleet.Register(a.Fleet, "where", func(_ context.Context, tenant string, _ int) (string, error) { return tenant, nil })
		caller, callee := a.wake(t, "caller"), b.wake(t, "callee")
		cluster.set(false)
		b.server.Close()
		var got string
		err := a.Do(t.Context(), caller, func(ctx context.Context, _ string) (err error) {
			got, err = where(ctx, callee, 0)
			return err
		})
		if err != nil || got != callee+" at a" {
			t.Errorf("got %q, %v", got, err)
		}
	})
}
