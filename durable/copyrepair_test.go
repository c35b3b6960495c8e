package durable_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

// overwrite replaces an object with garbage.
func overwrite(t *testing.T, b durable.Backend, id, name string) {
	must(t, b.Delete(t.Context(), id, []string{name}))
	must(t, b.Put(t.Context(), id, name, []byte("garbage")))
}

// clone returns a backend with the same heads and objects, like a snapshot of a volume.
func clone(t *testing.T, from durable.Backend) durable.Backend {
	ctx, to := t.Context(), memory()
	for id, err := range from.IDs(ctx) {
		must(t, err)
		data, _, err := from.Head(ctx, id)
		must(t, err)
		must(t, errorOf(to.Swap(ctx, id, "", data)))
		for name, err := range from.List(ctx, id) {
			must(t, err)
			data, err := from.Get(ctx, id, name)
			must(t, err)
			must(t, to.Put(ctx, id, name, data))
		}
	}
	return to
}

func TestCopyRepairsADamagedBackup(t *testing.T) {
	for _, name := range []string{"name", "snap-1-1-0", "log-1-1", "log-2-3"} {
		b, _ := history(t)
		ctx, target := t.Context(), memory()
		must(t, durable.New(b).CopyTo(ctx, durable.New(target), nil))
		overwrite(t, target, scenario.ID("k"), name)
		must(t, durable.New(b).CopyTo(ctx, durable.New(target), nil))
		must(t, durable.New(target).Verify(ctx, nil))
		wantExport(t, durable.New(target), "k", "a b c d")
	}
}

func TestFailedCopiesDoNotAccumulate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, copiedBefore := range []bool{false, true} {
			b, log := history(t)
			ctx, source, target := t.Context(), durable.New(b), memory()
			if copiedBefore {
				must(t, source.CopyTo(ctx, durable.New(target), nil))
			}
			for range 5 {
				must(t, log.Checkpoint(ctx, 4, strings.NewReader("a b c d")))
				failing := &remote{Backend: target}
				failing.inject(func(_ context.Context, name string, call func() error) error {
					if err := call(); !strings.HasPrefix(name, "Put snap") {
						return err
					}
					return errFinal
				})
				wantError(t, source.CopyTo(ctx, durable.New(failing), nil), errFinal)
			}
			parts := slices.DeleteFunc(scenario.Objects(t, target, "k"), func(name string) bool { return !strings.HasPrefix(name, "snap-2-") })
			if len(parts) != 1 {
				t.Errorf("five failed copies left %v", parts)
			}
			if copiedBefore {
				wantExport(t, durable.New(target), "k", "a b c d")
			}
		}
	})
}

func TestCopyRefusesASourceThatWentBack(t *testing.T) {
	for _, checkpoint := range []bool{false, true} {
		for _, later := range [][]string{nil, {}, {"x"}, {"x", "y", "z"}} {
			t.Run(fmt.Sprint(checkpoint, later), func(t *testing.T) {
				b, log := history(t)
				ctx, earlier, backup := t.Context(), clone(t, b), durable.New(memory())
				add(t, log, "e")
				if checkpoint {
					must(t, log.Checkpoint(ctx, 5, strings.NewReader("a b c d e")))
				}
				must(t, durable.New(b).CopyTo(ctx, backup, nil))
				source := durable.New(earlier)
				if later != nil {
					write(t, source, "k", scenario.Lease(t, 3), later...)
				}
				for range 2 {
					wantText(t, source.CopyTo(ctx, backup, nil), "records that the source has lost")
					wantExport(t, backup, "k", "a b c d e")
				}
				must(t, errorOf(source.Restore(ctx, "k", scenario.Lease(t, 4), backup, 0)))
				must(t, source.CopyTo(ctx, backup, nil))
			})
		}
	}
}

// The copy reads a write between a successor's read and its second swap.
func TestCopyDropsAnExcludedWrite(t *testing.T) {
	b, log := history(t)
	ctx, backup, swaps := t.Context(), durable.New(memory()), 0
	open(t, scenario.Intercepted{Backend: b, Around: func(method string, call func() error) error {
		if method == "Swap" {
			if swaps++; swaps == 2 {
				wantError(t, errorOf(log.Append(ctx, []byte("late"))), durable.ErrSealed)
				must(t, durable.New(b).CopyTo(ctx, backup, nil))
			}
		}
		return call()
	}}, 3)
	wantExport(t, backup, "k", "a b c d late")
	must(t, durable.New(b).CopyTo(ctx, backup, nil))
	wantExport(t, backup, "k", "a b c d")
}

func TestFailedRestoreOfAnErasedKeyLeavesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source, _ := history(t)
		ctx, backup := t.Context(), durable.New(source)
		for _, erased := range []bool{false, true} {
			for step, more := int32(1), true; more; step++ {
				b := memory()
				if erased {
					must(t, durable.New(b).Erase(ctx, "k", scenario.Lease(t, 1)))
				}
				crashing, crashed := crashAt(b, step)
				_, _ = crashing.Restore(ctx, "k", scenario.Lease(t, 2), backup, 0) // either state is right
				more = crashed()
				must(t, durable.New(b).Sweep(ctx))
				if _, err := export(t, durable.New(b), "k"); err == nil {
					wantExport(t, durable.New(b), "k", "a b c d")
				} else if left := scenario.Objects(t, b, "k"); len(left) > 0 {
					t.Errorf("step %d left %v", step, left)
				}
			}
		}

		// A restore that only fails cleans up, and Sweep spares one that is slow.
		b := newRemote()
		b.inject(func(_ context.Context, name string, call func() error) error {
			if name == "Put log-1-1" {
				return errFinal
			}
			if strings.HasPrefix(name, "Put") {
				time.Sleep(20 * time.Second)
			}
			return call()
		})
		wantError(t, errorOf(durable.New(b).Restore(ctx, "k", scenario.Lease(t, 1), backup, 0)), errFinal)
		if left := scenario.Objects(t, b, "k"); len(left) > 0 {
			t.Errorf("a failed restore left %v", left)
		}
		var restore sync.WaitGroup
		restore.Go(func() { wantError(t, errorOf(durable.New(b).Restore(ctx, "k", scenario.Lease(t, 2), backup, 0)), nil) })
		time.Sleep(21 * time.Second)
		must(t, durable.New(b.Backend).Sweep(ctx))
		restore.Wait()
	})
}
