package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

// withRun gives every replica of a world a Run, and a log.
func withRun(log *logBuffer, run func(context.Context, *book) error) func(*world) {
	return func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Run = run
			c.Logger = hclog.New(&hclog.LoggerOptions{Output: log, Level: hclog.Warn})
		}
	}
}

// batches counts the calls of its run, and fails the test if two overlap for one tenant.
type batches struct {
	running sync.Map
	active  atomic.Int32
	started atomic.Int32
}

func (c *batches) run(ctx context.Context, b *book) error {
	if other, overlaps := c.running.LoadOrStore(b.tenant, b.at.name); overlaps {
		b.at.Errorf("%s runs on %s and on %s", b.tenant, other, b.at.name)
	}
	defer c.running.Delete(b.tenant)
	c.started.Add(1)
	c.active.Add(1)
	defer c.active.Add(-1)
	for ctx.Err() == nil {
		time.Sleep(400 * time.Millisecond)
	}
	b.at.mu.Lock()
	defer b.at.mu.Unlock()
	if b.closed {
		b.at.Errorf("%s was closed before its Run returned", b.tenant)
	}
	return fmt.Errorf("poll: %w", ctx.Err())
}

func TestRunNeverOverlapsInPlannedMoves(t *testing.T) {
	var log logBuffer
	var work batches
	inWorld(t, 4, 64, withRun(&log, work.run), func(w *world, all []*replica) {
		step := func(what string, change func()) {
			before := work.started.Load()
			change()
			time.Sleep(time.Second)
			if work.active.Load() != 64 || work.started.Load() == before {
				w.Errorf("after %s, %d partitions run, and %d have moved", what, work.active.Load(), work.started.Load()-before)
			}
		}
		for i, old := range all {
			step("a replacement", func() {
				all[i] = w.join(fmt.Sprint("next", i))
				old.leave()
			})
		}
		step("a restart", func() {
			all[0].leave()
			all[0] = w.join(all[0].name)
		})
		step("a scale-out", func() {
			all = append(all, w.join("r5"), w.join("r6"))
			time.Sleep(3 * fleet.DefaultQuiet)
			w.spread(6)
		})
		step("a cordon", func() {
			if err := fleet.Cordon(w.Context(), w.store, "books", "r5"); err != nil {
				w.Error(err)
			}
		})
		step("a scale-in", func() {
			var leaving sync.WaitGroup
			leaving.Go(all[1].leave)
			leaving.Go(all[2].leave)
			leaving.Wait()
		})
		step("a Close without Drain", func() {
			if err := all[3].Close(); err != nil {
				w.Error(err)
			}
		})
	})
	if strings.Contains(log.String(), "Run") {
		t.Errorf("a cancelled Run was logged:\n%s", &log)
	}
}

func TestRunIsCancelledWhenTheGateCloses(t *testing.T) {
	causes := make(chan error, 10)
	var work batches
	run := func(ctx context.Context, b *book) error {
		defer func() { causes <- context.Cause(ctx) }()
		return work.run(ctx, b)
	}
	inWorld(t, 2, 1, withRun(new(logBuffer), run), func(w *world, all []*replica) {
		w.owner(all, w.names[0]).kill()
		time.Sleep(2 * holder.DefaultTTL)
		if len(causes) != 1 || !errors.Is(<-causes, tenure.ErrFenced) || work.started.Load() != 2 {
			w.Errorf("Run has started %d times, and the first was not fenced", work.started.Load())
		}
	})
}

func TestRunStartsAgainAfterAnOutage(t *testing.T) {
	var work batches
	inWorld(t, 1, 1, withRun(new(logBuffer), work.run), func(w *world, all []*replica) {
		all[0].link.set(false)
		time.Sleep(2 * holder.DefaultTTL)
		during := work.active.Load()
		all[0].link.set(true)
		time.Sleep(2 * holder.DefaultTTL)
		if during != 0 || work.active.Load() != 1 {
			w.Errorf("%d calls of Run during the outage, and %d after it", during, work.active.Load())
		}
	})
}

func TestFailedRunReopensItsTenantWithABackoff(t *testing.T) {
	for want, fail := range map[string]func() error{
		"no broker":    func() error { return errors.New("no broker") },
		"Run panicked": func() error { panic("bad message") },
	} {
		var log logBuffer
		starts := make(chan time.Time, 100)
		run := func(context.Context, *book) error {
			starts <- time.Now()
			if len(starts) == 9 {
				time.Sleep(time.Minute)
			}
			return fail()
		}
		inWorld(t, 1, 1, withRun(&log, run), func(w *world, all []*replica) {
			all[0].expect(w.names[0], 200)
			time.Sleep(243 * time.Second)
			problems := all[0].Status().Problems
			if len(problems) != 1 || !strings.Contains(problems[0].Cause, want) || !strings.Contains(log.String(), want) {
				w.Errorf("the problems are %v, and the log is:\n%s", problems, &log)
			}
			if w.count() != len(starts)+1 {
				w.Errorf("%d calls of Open for %d failures", w.count(), len(starts))
			}
			var pauses []int
			for last := <-starts; len(starts) > 0; {
				next := <-starts
				pauses = append(pauses, int(next.Sub(last).Seconds()))
				last = next
			}
			if want := []int{1, 2, 4, 8, 16, 32, 60, 60, 60 + 1, 2}; !slices.Equal(pauses, want) {
				w.Errorf("Run started at intervals of %v s, want %v", pauses, want)
			}
		})
	}
}

func TestRunThatReturnsNilLeavesItsTenantOpen(t *testing.T) {
	var calls atomic.Int32
	run := func(context.Context, *book) error {
		calls.Add(1)
		return nil
	}
	inWorld(t, 1, 1, withRun(new(logBuffer), run), func(w *world, all []*replica) {
		time.Sleep(time.Minute)
		all[0].expect(w.names[0], 200)
		if calls.Load() != 1 || w.count() != 1 {
			w.Errorf("%d calls of Run, and %d of Open", calls.Load(), w.count())
		}
	})
}

func TestErrorOfAStoppingRunIsLogged(t *testing.T) {
	var log logBuffer
	run := func(ctx context.Context, _ *book) error {
		<-ctx.Done()
		return errors.New("cannot commit the offset")
	}
	inWorld(t, 1, 1, withRun(&log, run), func(_ *world, all []*replica) { all[0].leave() })
	if !strings.Contains(log.String(), "cannot commit the offset") {
		t.Errorf("the log is:\n%s", &log)
	}
}

func TestRunOutlastsTheLastRequest(t *testing.T) {
	var work batches
	inWorld(t, 2, 1, withRun(new(logBuffer), work.run), func(w *world, all []*replica) {
		from := w.owner(all, w.names[0])
		go from.Do(w.Context(), w.names[0], func(context.Context, *book) error {
			time.Sleep(2 * time.Second)
			if work.active.Load() != 1 || work.started.Load() != 1 {
				w.Error("Run has stopped during a request")
			}
			return nil
		})
		time.Sleep(time.Millisecond)
		from.leave()
	})
}

func TestRunThatIgnoresItsContextLosesTheLeaseByExpiry(t *testing.T) {
	for name, stop := range map[string]func(*replica) error{
		"Drain": func(r *replica) error { return r.Drain(r.Context()) },
		"Close": func(r *replica) error { return r.Close() },
	} {
		var log logBuffer
		var hangs atomic.Bool
		hangs.Store(true)
		run := func(ctx context.Context, _ *book) error {
			for ctx.Err() == nil || hangs.Load() {
				time.Sleep(time.Second)
			}
			return nil
		}
		inWorld(t, 2, 1, withRun(&log, run), func(w *world, all []*replica) {
			defer hangs.Store(false)
			w.hangs = true
			tenant := w.names[0]
			from := w.owner(all, tenant)
			w.mu.Lock()
			old := w.open[tenant]
			w.mu.Unlock()
			stopped := make(chan error, 1)
			go func() { stopped <- stop(from) }()
			time.Sleep(time.Minute - time.Second)
			if old.lease.AssertHeld() != nil {
				w.Errorf("%s: the gate has closed within a minute", name)
			}
			time.Sleep(holder.DefaultTTL / 2)
			if old.lease.AssertHeld() == nil || w.count() != 1 {
				w.Errorf("%s: the gate is still open, or the lease was released", name)
			}
			time.Sleep(2 * holder.DefaultTTL)
			if err := <-stopped; err == nil || !strings.Contains(err.Error(), tenant) {
				w.Errorf("%s returned %v", name, err)
			}
			w.mu.Lock()
			defer w.mu.Unlock()
			if old.closed || w.open[tenant].at == from || !strings.Contains(log.String(), "Run has not returned") {
				w.Errorf("%s: Close was called: %v; the owner is %s; the log is:\n%s", name, old.closed, w.open[tenant].at.name, &log)
			}
		})
	}
}

func TestRunKeepsNoTenantAwake(t *testing.T) {
	var work batches
	inWorld(t, 1, 1, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Tenants = fleet.OnDemand(fleet.Demand{Idle: 10 * time.Second})
			c.Run = work.run
		}
	}, func(w *world, all []*replica) {
		for wakes := range int32(2) {
			all[0].expect(w.names[0], 200)
			time.Sleep(11 * time.Second)
			if work.started.Load() != wakes+1 || work.active.Load() != 0 || w.total() != 0 {
				w.Errorf("Run has started %d times, and %d are active", work.started.Load(), work.active.Load())
			}
		}
	})
}

func TestRunThatCallsItsOwnTenantDelaysNoClose(t *testing.T) {
	var log logBuffer
	var refusals atomic.Int32
	run := func(ctx context.Context, b *book) error {
		<-ctx.Done()
		err := b.at.Do(context.WithoutCancel(ctx), b.tenant, func(context.Context, *book) error { return nil })
		if errors.Is(err, tenure.ErrUnavailable) && strings.Contains(err.Error(), "waits for the Run") {
			refusals.Add(1)
		}
		return nil
	}
	inWorld(t, 2, 1, withRun(&log, run), func(w *world, all []*replica) {
		owner := w.owner(all, w.names[0])
		began := time.Now()
		err := owner.Drain(owner.Context())
		if err != nil || time.Since(began) > time.Second || refusals.Load() != 1 {
			w.Errorf("the drain returned %v after %v, and %d calls were refused:\n%s", err, time.Since(began), refusals.Load(), &log)
		}
	})
}

func TestRunCannotDeleteItsOwnTenant(t *testing.T) {
	results := make(chan error, 1)
	inWorld(t, 1, 1, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Tenants = fleet.OnDemand(fleet.Demand{})
			c.Erase = func(context.Context, string, *holder.Lease) error { return nil }
			c.Run = func(ctx context.Context, b *book) error {
				results <- b.at.Delete(ctx, b.tenant)
				return nil
			}
		}
	}, func(w *world, all []*replica) {
		all[0].expect(w.names[0], 200)
		time.Sleep(time.Minute)
	})
	if err := <-results; !errors.Is(err, errors.ErrUnsupported) || !strings.Contains(err.Error(), "Run would wait for itself") {
		t.Errorf("got %v", err)
	}
}

func TestRunNeedsOpen(t *testing.T) {
	_, err := fleet.Join(t.Context(), fleet.Config[*book]{Name: "books", Cluster: holdertest.NewStore(nil), Run: new(batches).run})
	if !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), "Run") {
		t.Errorf("got %v", err)
	}
}
