package fleet_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/fleet"
)

// slowBatches is a Run that begins a batch at the moment of its cancellation, which is the worst case.
type slowBatches struct {
	running sync.Map
	takes   atomic.Int64 // a time.Duration
}

func (c *slowBatches) run(ctx context.Context, b *book) error {
	if other, overlaps := c.running.LoadOrStore(b.tenant, b.at.name); overlaps {
		b.at.Errorf("%s runs on %s and on %s", b.tenant, other, b.at.name)
	}
	defer c.running.Delete(b.tenant)
	<-ctx.Done()
	time.Sleep(time.Duration(c.takes.Load()))
	if err := b.lease.AssertHeld(); err != nil {
		b.at.Errorf("%s cannot commit its batch: %v", b.tenant, err)
	}
	return nil
}

func TestSlowBatchKeepsItsLease(t *testing.T) {
	for name, c := range map[string]struct {
		tenants      int
		batch, grace time.Duration
	}{
		"20 s":             {6, 20 * time.Second, 0},
		"many partitions":  {400, 20 * time.Second, 0},
		"longer than move": {6, 55 * time.Second, 0},
		"grace":            {6, 3 * time.Minute, 3 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			var work slowBatches
			work.takes.Store(int64(c.batch))
			inWorld(t, 2, c.tenants, func(w *world) {
				w.change = func(cfg *fleet.Config[*book]) {
					cfg.Run = work.run
					cfg.Grace = c.grace
				}
			}, func(w *world, all []*replica) {
				defer work.takes.Store(0)
				all = append(all, w.join("r3"))
				time.Sleep(2*fleet.DefaultQuiet + c.batch + 10*time.Second)
				w.spread(3)

				// Package service gives a drain 25 s by default.
				ctx, cancel := context.WithTimeout(w.Context(), c.batch+4*time.Second)
				defer cancel()
				w.must(errors.Join(all[0].Drain(ctx), all[0].Close()))
				time.Sleep(time.Second)
				w.spread(2)

				w.must(all[1].Close())
				time.Sleep(5 * time.Second)
				w.spread(1)
			})
		})
	}
}

// hangingRun ignores its context until the test ends.
func hangingRun(w *world) (release func()) {
	released := make(chan struct{})
	w.hangs = true
	before := w.change
	w.change = func(c *fleet.Config[*book]) {
		before(c)
		c.Run = func(context.Context, *book) error {
			<-released
			return nil
		}
	}
	return func() { close(released) }
}

func TestRunThatNeverReturnsIsReportedAndTakenOver(t *testing.T) {
	var release func()
	inWorld(t, 2, 1, func(w *world) { release = hangingRun(w) }, func(w *world, all []*replica) {
		defer release()
		from := w.owner(all, w.names[0])
		w.must(fleet.Cordon(w.Context(), w.store, "books", from.name))
		for _, wait := range []time.Duration{30 * time.Second, 45 * time.Second} {
			time.Sleep(wait)
			problems := from.Status().Problems
			if !slices.ContainsFunc(problems, func(p fleet.Problem) bool { return p.Kind == "hung" && p.Tenant == w.names[0] }) {
				w.Errorf("the problems are %+v", problems)
			}
		}
		if w.total() != 1 || w.loads()[from.name] != 0 {
			w.Errorf("after 75 s, the owners are %v", w.loads())
		}
	})
}

func TestSlowBatchKeepsItsLeaseWhenPingFails(t *testing.T) {
	var work slowBatches
	var cutOff atomic.Value
	work.takes.Store(int64(20 * time.Second))
	inWorld(t, 2, 2, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Run = work.run
			c.Ping = func(context.Context) error {
				if cutOff.Load() == c.Replica {
					return errors.New("no route to the broker")
				}
				return nil
			}
		}
	}, func(w *world, _ []*replica) {
		time.Sleep(time.Minute)
		cutOff.Store("r1")
		time.Sleep(35 * time.Second)
		if w.loads()["r2"] != 2 {
			w.Errorf("the owners are %v", w.loads())
		}
	})
}

func TestCloseDoesNotWaitForARunThatHasReturned(t *testing.T) {
	var work slowBatches
	work.takes.Store(int64(time.Second))
	inWorld(t, 1, 1, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Run = work.run
			c.Close = func(*book) error {
				time.Sleep(time.Minute)
				return nil
			}
		}
	}, func(w *world, all []*replica) {
		began := time.Now()
		err := all[0].Close()
		if took := time.Since(began); err == nil || took > 4*fleet.DefaultPatience {
			w.Errorf("Close returned %v after %v", err, took)
		}
		time.Sleep(time.Minute)
	})
}
