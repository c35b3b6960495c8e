package durable_test

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
	"example.com/tenure/internal/asof"
)

func sleepUntilCutoff(n float64) { time.Sleep(time.Until(second(n).Time.Add(retention))) }

func TestAnExpiredStateIsRefusedWithoutASweep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		store, _ := chronicle(t, memory())
		all := strings.Fields("2-8 2-7 2-6 2-5 1-4 1-3 1-2 1-1 0-0")
		for n := 1; n <= 8; n++ {
			sleepUntilCutoff(float64(n) + 0.5)
			current, expired := all[8-n], all[9-n]
			wantAt(t, store, second(float64(n)), letters(n))
			wantAt(t, store, mark(current), letters(n))
			for _, at := range []durable.Point{second(float64(n) - 0.1), mark(expired)} {
				wantError(t, errorOf(exportAt(t, store, at)), durable.ErrNoHistory)
				wantText(t, errorOf(store.RestoreAt(ctx, "k", scenario.Lease(t, 3), at)), "with bookmark "+current)
			}
			if got, want := bookmarks(t, store), strings.Join(all[:9-n], " "); got != want {
				t.Errorf("the history is %q, want %q", got, want)
			}
		}
	})
}

func TestACommandCanRestoreTheStateThatItHasChosen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, _ := chronicle(t, memory())
		sleepUntilCutoff(3.5)
		ctx := asof.Now(t.Context())
		earliest, err := store.Earliest(ctx, "k")
		must(t, err)
		time.Sleep(3 * time.Second)
		wantError(t, errorOf(exportAt(t, store, earliest)), durable.ErrNoHistory)
		must(t, errorOf(store.RestoreAt(ctx, "k", scenario.Lease(t, 3), earliest)))
		wantExport(t, store, "k", "a b c")
	})
}

func TestRetentionOffDeletesNothingBeforeASweep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b := t.Context(), memory()
		store, _ := chronicle(t, b)
		turnOff := func() { must(t, store.SetRetention(ctx, nil, "", durable.RetentionOff)) }
		turnOff()
		turnOff()
		wantError(t, errorOf(exportAt(t, store, second(7))), durable.ErrNoHistory)
		log := write(t, store, "k", scenario.Lease(t, 3), "i")
		must(t, log.Checkpoint(ctx, 9, strings.NewReader(alphabet+" i")))
		retaining(t, b)
		for n := range 9 {
			wantAt(t, store, second(float64(n)), letters(n))
		}

		turnOff()
		must(t, store.Sweep(ctx))
		add(t, log, "j")
		must(t, log.Checkpoint(ctx, 10, strings.NewReader(alphabet+" i j")))
		if left := atticObjects(t, b); len(left) > 0 {
			t.Errorf("the history has %v", left)
		}
	})
}

// The sweep pauses before each of its calls, while the retention is raised and used.
func TestARunningSweepKeepsNewerHistory(t *testing.T) {
	for step, more := int32(1), true; more; step++ {
		synctest.Test(t, func(t *testing.T) {
			ctx, b := t.Context(), memory()
			store, _ := chronicle(t, b)
			must(t, store.SetRetention(ctx, nil, "", durable.RetentionOff))
			var undo string
			sweeper, reached := interrupted(b, step, func() {
				retaining(t, b)
				info, err := store.Restore(ctx, "k", scenario.Lease(t, 3), store, 7)
				must(t, err)
				undo = info.Undo
			})
			must(t, sweeper.Sweep(ctx))
			if more = reached(); more {
				wantAt(t, store, mark(undo), alphabet)
			}
		})
	}
}

func TestAWriteFromTheFuture(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b := t.Context(), retaining(t, memory())
		store, fast := durable.New(b), durable.New(b)
		fast.SetClock(func() time.Time { return time.Now().AddDate(1, 0, 0) })
		for i, owner := range []*durable.Store{store, fast, store, store} {
			time.Sleep(time.Second)
			log := write(t, owner, "k", scenario.Lease(t, uint64(i+1)), strings.Fields(alphabet)[i])
			must(t, log.Checkpoint(ctx, uint64(i+1), strings.NewReader(letters(i+1))))
		}
		for _, n := range []int{1, 3, 4} {
			wantAt(t, store, second(float64(n)), letters(n))
		}
		wantAt(t, store, mark("2-2"), letters(2))

		sleepUntilCutoff(3)
		wantError(t, errorOf(exportAt(t, store, mark("2-2"))), durable.ErrNoHistory)
		must(t, store.Sweep(ctx))
		wantAt(t, store, second(3), letters(3))
		sleepUntilCutoff(4)
		must(t, errors.Join(store.Sweep(ctx), store.Verify(ctx, nil)))
		if left := atticObjects(t, b); len(left) > 0 {
			t.Errorf("%v have not expired", left)
		}
	})
}
