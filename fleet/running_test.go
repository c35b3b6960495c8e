package fleet_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/internal/fleet/local"
)

// A limitedReplica runs one request at a time.
type limitedReplica struct {
	*fleet.Fleet[string]
	t *testing.T
}

func joinLimited(t *testing.T, store *holdertest.Store, name string) limitedReplica {
	f, err := fleet.Join(t.Context(), fleet.Config[string]{
		Name: "f", Cluster: store, Replica: name, Addr: name + ":1", Clock: tenure.MonotonicClock(), MaxRunning: 1,
		Open: func(context.Context, string, *holder.Lease) (string, error) { return name, nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	return limitedReplica{f, t}
}

// occupy starts a request that returns with the test or its context.
func (r limitedReplica) occupy(tenant string, first func(context.Context)) {
	started := make(chan struct{})
	go r.Do(r.t.Context(), tenant, func(ctx context.Context, _ string) error {
		first(ctx)
		close(started)
		<-ctx.Done()
		return nil
	})
	<-started
}

// delay returns how long a request took to start.
func (r limitedReplica) delay(ctx context.Context, tenant string) time.Duration {
	began := time.Now()
	if err := r.Do(ctx, tenant, func(context.Context, string) error { return nil }); err != nil {
		r.t.Error(err)
	}
	return time.Since(began)
}

func TestMaxRunningRefusesAfterPatience(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := joinLimited(t, holdertest.NewStore(nil), "r1")
		r.delay(t.Context(), "a")
		ran := 0
		h := r.Handle(func(*http.Request) string { return "a" }, func(http.ResponseWriter, *http.Request, string) error {
			ran++
			time.Sleep(900 * time.Millisecond)
			return nil
		})
		responses, began := make(chan *httptest.ResponseRecorder), time.Now()
		for range 10 {
			go func() {
				w := httptest.NewRecorder()
				h.ServeHTTP(w, httptest.NewRequest("POST", "/", nil))
				responses <- w
			}()
		}
		refused := 0
		for range 10 {
			if w := <-responses; w.Code != http.StatusOK {
				refused++
				if w.Code != http.StatusServiceUnavailable || !strings.Contains(w.Body.String(), "not applied") || time.Since(began) != fleet.DefaultPatience {
					t.Errorf("after %v: %d %s", time.Since(began), w.Code, w.Body)
				}
			}
		}
		if ran != 6 || refused != 4 {
			t.Errorf("%d requests ran and %d were refused, want 6 and 4", ran, refused)
		}
	})
}

func TestMaxRunningExemptions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := holdertest.NewStore(nil)
		other := joinLimited(t, store, "r2")
		other.delay(t.Context(), "remote")
		r := joinLimited(t, store, "r1")
		local := "a"
		for r.Do(t.Context(), local, func(context.Context, string) error { return nil }) != nil {
			local += "a"
		}
		r.occupy(local, func(ctx context.Context) { _ = fleet.BeforeSend(ctx) })
		if d := r.delay(t.Context(), local); d != 0 {
			t.Errorf("a stream delayed a request by %v", d)
		}
		r.occupy(local, func(ctx context.Context) {
			if d := r.delay(ctx, local); d != 0 {
				t.Errorf("a nested call waited for %v", d)
			}
		})
		began := time.Now()
		outcome, err := r.Route(t.Context(), fleet.Call[string]{
			Tenant:  "remote",
			Serve:   func(context.Context, string, *holder.Lease) error { return errors.New("served locally") },
			Forward: func(context.Context, fleet.Hop) (fleet.Outcome, error) { return fleet.Done, nil },
		})
		if outcome != fleet.Done || err != nil || time.Since(began) != 0 {
			t.Errorf("a forwarded call: %v, %v after %v", outcome, err, time.Since(began))
		}
		if d := r.delay(t.Context(), local); d != fleet.DefaultPatience/5 {
			t.Errorf("a long call delayed a request by %v", d)
		}
	})
}

func TestMaxRunningWaitersDelayNoMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const work, waiters = 100 * time.Millisecond, 30
		store := holdertest.NewStore(nil)
		r := joinLimited(t, store, "r1")
		r.delay(t.Context(), "a")
		joinLimited(t, store, "r2")
		time.Sleep(time.Second)
		results := make(chan error, waiters)
		for range waiters {
			go func() {
				results <- r.Do(t.Context(), "a", func(context.Context, string) error { time.Sleep(work); return nil })
			}()
		}
		synctest.Wait()
		began := time.Now()
		if err := r.Drain(t.Context()); err != nil || time.Since(began) > waiters*work/3 {
			t.Errorf("the drain took %v: %v", time.Since(began), err)
		}
		for range waiters {
			if err := <-results; err != nil && !errors.As(err, new(*fleet.ElsewhereError)) {
				t.Errorf("a waiter got %v", err)
			}
		}
	})
}

// Requests that wait for a slow reopening hold no slots, and keep to the limit afterwards.
func TestMaxRunningAcrossAReopening(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var opens, running atomic.Int32
		f, err := fleet.Join(t.Context(), fleet.Config[string]{
			Name: "f", Cluster: holdertest.NewStore(nil), Replica: "r1", Clock: tenure.MonotonicClock(), MaxRunning: 1,
			Open: func(context.Context, string, *holder.Lease) (string, error) {
				if opens.Add(1) == 3 {
					time.Sleep(3 * time.Second)
				}
				return "", nil
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		r := limitedReplica{f, t}
		r.delay(t.Context(), "a")
		r.delay(t.Context(), "b")
		var requests sync.WaitGroup
		for i := range 10 {
			requests.Go(func() {
				err := f.Do(t.Context(), "a", func(context.Context, string) error {
					if running.Add(1) > 1 {
						t.Error("two requests run concurrently")
					}
					time.Sleep(10 * time.Millisecond)
					running.Add(-1)
					if i == 0 {
						return fleet.ErrBroken
					}
					return nil
				})
				if err != nil && i > 0 {
					t.Error(err)
				}
			})
			synctest.Wait()
		}
		time.Sleep(500 * time.Millisecond)
		if d := r.delay(t.Context(), "b"); d != 0 || opens.Load() != 3 {
			t.Errorf("another tenant waited for %v, after %d calls of Open", d, opens.Load())
		}
		requests.Wait()
	})
}

// A background call that waits for a slot keeps its tenant open, and closes it afterwards.
func TestMaxRunningServesBackgroundCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var opens, closes atomic.Int32
		f, err := fleet.Join(t.Context(), fleet.Config[string]{
			Name: "f", Cluster: holdertest.NewStore(nil), Replica: "r1", Clock: tenure.MonotonicClock(), MaxRunning: 1,
			Tenants: fleet.OnDemand(fleet.Demand{}),
			Open:    func(context.Context, string, *holder.Lease) (string, error) { opens.Add(1); return "", nil },
			Close:   func(string) error { closes.Add(1); return nil },
		})
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		ctx, cancel := context.WithCancel(t.Context())
		var load sync.WaitGroup
		for range 3 {
			load.Go(func() {
				for ctx.Err() == nil {
					_ = f.Do(ctx, "hot", func(context.Context, string) error { time.Sleep(10 * time.Millisecond); return nil })
				}
			})
		}
		time.Sleep(time.Second)
		limitedReplica{f, t}.delay(fleet.Background(ctx), "asleep")
		impatient, stop := context.WithTimeout(fleet.Background(ctx), time.Millisecond)
		defer stop()
		if err := f.Do(impatient, "refused", func(context.Context, string) error { return nil }); err == nil {
			t.Error("a call found a free slot")
		}
		time.Sleep(time.Second)
		if opens.Load() != 3 || closes.Load() != 2 {
			t.Errorf("%d opens and %d closes, want 3 and 2", opens.Load(), closes.Load())
		}
		cancel()
		load.Wait()
	})
}

func TestMaxRunningIsValidated(t *testing.T) {
	_, err := fleet.Join(t.Context(), fleet.Config[string]{Name: "f", Cluster: holdertest.NewStore(nil), MaxRunning: -2})
	if !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), "max_running") {
		t.Errorf("got %v", err)
	}
}

// Work that a request leaves behind, with the request's context values, is not nested.
func TestMaxRunningLimitsDetachedWork(t *testing.T) {
	for name, mark := range map[string]func(context.Context) context.Context{
		"local request":        func(ctx context.Context) context.Context { return ctx },
		"nested call received": local.WithNested,
	} {
		synctest.Test(t, func(t *testing.T) {
			r := joinLimited(t, holdertest.NewStore(nil), "r1")
			var detached context.Context
			call, end := context.WithCancel(t.Context())
			if err := r.Do(mark(call), "a", func(ctx context.Context, _ string) error { detached = context.WithoutCancel(ctx); return nil }); err != nil {
				t.Fatal(err)
			}
			end()
			r.occupy("a", func(context.Context) {})
			if r.delay(detached, "a") == 0 {
				t.Errorf("%s: detached work did not wait for a slot", name)
			}
		})
	}
}

// The alarm scheduler backs off for seconds after such a refusal, and up to an hour after others.
func TestMaxRunningRefusalCountsAsBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := joinLimited(t, holdertest.NewStore(nil), "r1")
		var refused atomic.Int32
		var calls sync.WaitGroup
		for range 20 {
			calls.Go(func() {
				err := r.Do(t.Context(), "a", func(context.Context, string) error { time.Sleep(900 * time.Millisecond); return nil })
				if err != nil && !local.IsBusy(err) {
					t.Errorf("not counted as busy: %v", err)
				} else if err != nil {
					refused.Add(1)
				}
			})
		}
		calls.Wait()
		if refused.Load() == 0 {
			t.Error("no call was refused")
		}
	})
}
