package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/internal/fleet/alarm"
)

func TestBackgroundJobEvictsNoActiveTenant(t *testing.T) {
	for _, workers := range []int{1, 50} {
		var mu sync.Mutex
		opens := make(map[string]int)
		inWorld(t, 1, 200, onDemand(fleet.Demand{MaxOpen: 20}, beforeOpen(func(_, tenant string) error {
			time.Sleep(100 * time.Millisecond)
			mu.Lock()
			defer mu.Unlock()
			opens[tenant]++
			return nil
		})), func(w *world, all []*replica) {
			r := all[0]
			for i := range 10 {
				r.expect(fmt.Sprint("active-", i), 200)
			}
			time.Sleep(10 * time.Second)
			var job sync.WaitGroup
			for names := range slices.Chunk(w.names, len(w.names)/workers) {
				job.Go(func() {
					for _, name := range names {
						if err := r.Do(fleet.Background(w.Context()), name, func(context.Context, *book) error { time.Sleep(50 * time.Millisecond); return nil }); err != nil {
							t.Error(err)
						}
					}
				})
			}
			time.Sleep(520 * time.Millisecond)
			r.expect("active-10", 200) // it finds every slot taken
			job.Wait()
			time.Sleep(time.Second)
			if w.total() != 11 {
				t.Errorf("%d tenants are open after the job", w.total())
			}
			for i := range 11 {
				name := fmt.Sprint("active-", i)
				r.expect(name, 200)
				if opens[name] != 1 {
					t.Errorf("%s was opened %d times", name, opens[name])
				}
			}
		})
	}
}

func TestBackgroundWorkOnAFullReplica(t *testing.T) {
	inWorld(t, 1, 0, onDemand(fleet.Demand{MaxOpen: 1}), func(w *world, all []*replica) {
		r, ctx := all[0], fleet.Background(w.Context())
		r.expect("active", 200)
		if err := r.Do(ctx, "other", noWork); !errors.Is(err, fleet.ErrFull) || r.Status().Replicas[0].Full {
			t.Errorf("got %v, status %+v", err, r.Status())
		}
		time.Sleep(time.Minute)
		w.must(r.Do(ctx, "active", noWork)) // this does not make it active again
		w.must(r.Do(ctx, "other", noWork))
	})
}

func TestBackgroundWorkDoesNotRestartTheIdleTime(t *testing.T) {
	inWorld(t, 1, 0, onDemand(fleet.Demand{Idle: time.Minute}), func(w *world, all []*replica) {
		r := all[0]
		work := func(ctx context.Context, _ *book) error {
			time.Sleep(2 * time.Second)
			return ctx.Err()
		}
		r.expect("a", 200)
		time.Sleep(30 * time.Second)
		w.must(r.Do(fleet.Background(w.Context()), "a", work))
		time.Sleep(27 * time.Second)
		if w.total() != 1 {
			t.Error("the tenant has closed before its idle time was over")
		}
		w.must(r.Do(fleet.Background(w.Context()), "a", work)) // the idle time ends during this call
		time.Sleep(time.Second)
		if w.total() != 0 {
			t.Error("the tenant is still open after its idle time and the background work")
		}
	})
}

func TestJobDoesNotRestartTheIdleTime(t *testing.T) {
	for _, delay := range []time.Duration{50 * time.Second, 59 * time.Second} {
		var due time.Time
		var started, finished atomic.Bool
		job := alarm.Job{
			Run: func(ctx context.Context) error {
				time.Sleep(2 * time.Second)
				return ctx.Err()
			},
			Done: func(err error) { finished.Store(err == nil) },
		}
		inWorld(t, 1, 0, onDemand(fleet.Demand{Idle: time.Minute}, func(c *fleet.Config[*book]) {
			c.NextAlarm = func(context.Context, *book) (time.Time, error) {
				if started.Load() {
					return time.Time{}, nil
				}
				return due, nil
			}
			c.Alarm = func(ctx context.Context, _ *book) error {
				started.Store(true)
				return alarm.StartJob(ctx, job)
			}
		}), func(w *world, all []*replica) {
			due = time.Now().Add(delay)
			w.must(all[0].Do(w.Context(), "a", noWork))
			time.Sleep(65 * time.Second)
			if !finished.Load() || w.total() != 0 {
				t.Errorf("with a job after %v: finished is %v and %d tenants are open, want true and 0", delay, finished.Load(), w.total())
			}
		})
	}
}

func TestCallDuringAnIdleClose(t *testing.T) {
	slowClose := func(c *fleet.Config[*book]) {
		closeBook := c.Close
		c.Close = func(b *book) error {
			time.Sleep(2 * time.Second)
			return closeBook(b)
		}
	}
	for background, wantOpen := range map[bool]int{true: 0, false: 1} {
		inWorld(t, 1, 0, onDemand(fleet.Demand{Idle: time.Minute}, slowClose), func(w *world, all []*replica) {
			ctx := w.Context()
			if background {
				ctx = fleet.Background(ctx)
			}
			all[0].expect("a", 200)
			time.Sleep(61 * time.Second)
			w.must(all[0].Do(ctx, "a", noWork))
			time.Sleep(10 * time.Second)
			if w.total() != wantOpen {
				t.Errorf("after a call with background=%v, %d tenants are open, want %d", background, w.total(), wantOpen)
			}
		})
	}
}

func TestBackgroundWakesGoLast(t *testing.T) {
	var order []string
	inWorld(t, 1, 0, onDemand(fleet.Demand{}, func(c *fleet.Config[*book]) { c.MaxOpening = 1 }, beforeOpen(func(_, tenant string) error {
		order = append(order, tenant)
		time.Sleep(500 * time.Millisecond)
		return nil
	})), func(w *world, all []*replica) {
		var calls sync.WaitGroup
		for _, c := range []struct {
			tenant     string
			background bool
		}{{"first", false}, {"job", true}, {"shared", true}, {"older", false}, {"shared", false}} {
			ctx := w.Context()
			if c.background {
				ctx = fleet.Background(ctx)
			}
			calls.Go(func() {
				if err := all[0].Do(ctx, c.tenant, noWork); err != nil {
					t.Error(err)
				}
			})
			time.Sleep(time.Millisecond)
		}
		calls.Wait()
		time.Sleep(time.Second)
		if !slices.Equal(order, []string{"first", "shared", "older", "job"}) || w.total() != 3 {
			t.Errorf("opened %v; %d are still open", order, w.total())
		}
	})
}
