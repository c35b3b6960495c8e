package durable_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

func export(t *testing.T, store *durable.Store, key string) (string, error) {
	var state scenario.State
	_, err := store.Export(t.Context(), key, state.Options())
	return strings.Join(state, " "), err
}

func wantExport(t *testing.T, store *durable.Store, key string, want ...string) {
	t.Helper()
	if got, err := export(t, store, key); err != nil || !slices.Contains(want, got) {
		t.Errorf("exported %q with error %v, want one of %q", got, err, want)
	}
}

// history returns a store whose key "k" has a snapshot of "a", a run with "b", and a tail
// with "c" and "d", and the open log of epoch 2.
func history(t *testing.T) (durable.Backend, *durable.Log) {
	b := memory()
	must(t, write(t, durable.New(b), "k", scenario.Lease(t, 1), "a", "b").Checkpoint(t.Context(), 1, strings.NewReader("a")))
	return b, write(t, durable.New(b), "k", scenario.Lease(t, 2), "c", "d")
}

// interrupted calls f before the nth call of the backend, and reports whether it has.
func interrupted(b durable.Backend, n int32, f func()) (_ *durable.Store, reached func() bool) {
	var mu sync.Mutex
	var calls atomic.Int32
	return durable.New(scenario.Intercepted{Backend: b, Around: func(_ string, call func() error) error {
		mu.Lock()
		defer mu.Unlock()
		if calls.Add(1) == n {
			f()
		}
		return call()
	}}), func() bool { return calls.Load() >= n }
}

func TestCopyWithAnEventAtEveryStep(t *testing.T) {
	ctx := t.Context()
	for name, event := range map[string]func(durable.Backend, *durable.Log){
		"append": func(_ durable.Backend, log *durable.Log) { add(t, log, "e") },
		"checkpoint": func(_ durable.Backend, log *durable.Log) {
			add(t, log, "e")
			must(t, log.Checkpoint(ctx, 4, strings.NewReader("a b c d")))
		},
		"takeover": func(b durable.Backend, old *durable.Log) {
			log := write(t, durable.New(b), "k", scenario.Lease(t, 3), "e")
			must(t, b.Put(ctx, scenario.ID("k"), "log-2-4", durable.Segment("k", "log-2-4", 5, "excluded")))
			must(t, log.Check(ctx))
		},
		"erase and create": func(b durable.Backend, _ *durable.Log) {
			must(t, durable.New(b).Erase(ctx, "k", scenario.Lease(t, 3)))
			write(t, durable.New(b), "k", scenario.Lease(t, 4), "a", "b", "c", "d", "e")
		},
	} {
		for step, more := int32(1), true; more; step++ {
			b, log := history(t)
			source, reached := interrupted(b, step, func() { event(b, log) })
			backup := durable.New(memory())
			must(t, source.CopyTo(ctx, backup, nil))
			wantExport(t, backup, "k", "a b c d", "a b c d e")
			if more = reached(); more {
				must(t, source.CopyTo(ctx, backup, nil))
				wantExport(t, backup, "k", "a b c d e")
			}
			if t.Failed() {
				t.Fatalf("%s at step %d", name, step)
			}
		}
	}
}

func TestCopyCrashesAtEveryStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		for step, more := int32(1), true; more; step++ {
			b, log := history(t)
			source, target, cluster := durable.New(b), memory(), newSite(t)
			backup := durable.New(target)
			must(t, source.CopyTo(ctx, backup, nil))
			add(t, log, "e", "f", "g")
			must(t, log.Checkpoint(ctx, 5, strings.NewReader("a b c d e"))) // the copy's tail gets a gap
			write(t, source, "new", scenario.Lease(t, 1), "x")

			crashing, crashed := crashAt(target, step)
			err := source.CopyTo(ctx, crashing, nil)
			if more = crashed(); more == (err == nil) {
				t.Fatalf("step %d: %v", step, err)
			}
			must(t, backup.Sweep(ctx))
			wantExport(t, backup, "k", "a b c d", "a b c d e f g")
			if identity(t, target).Unfinished {
				wantText(t, backup.Adopt(ctx, cluster, "notes"), "unfinished")
				rescued := durable.New(memory())
				must(t, backup.CopyTo(ctx, rescued, nil))
				must(t, rescued.Adopt(ctx, cluster, "notes"))
				must(t, rescued.Verify(ctx, nil))
			}
			must(t, source.CopyTo(ctx, backup, nil))
			for _, key := range []string{"k", "new"} {
				if got, want := scenario.Objects(t, target, key), scenario.Objects(t, b, key); !slices.Equal(got, want) {
					t.Errorf("step %d: the copy has %v, want %v", step, got, want)
				}
			}
			wantError(t, backup.Bind(ctx, cluster, "notes"), durable.ErrWrongStore)
			wantError(t, errorOf(tryOpen(t, target, 3, newOptions())), durable.ErrWrongStore)
			must(t, backup.Adopt(ctx, cluster, "notes"))
			must(t, backup.Bind(ctx, cluster, "notes"))
			wantRecords(t, target, 3, "a", "b", "c", "d", "e", "f", "g")
			wantKeys(t, backup, "k", "new")
		}
	})
}

func TestCopyTransfersOnlyChanges(t *testing.T) {
	ctx, target := t.Context(), memory()
	b, log := history(t)
	var reads, writes counted
	copyAgain := func(puts, swaps int) {
		t.Helper()
		must(t, durable.New(reads.on(b)).CopyTo(ctx, durable.New(writes.on(target)), nil))
		if writes.calls["Put"] != puts || writes.calls["Swap"] != swaps+2 || reads.calls["Get"] > puts+2 || reads.calls["Put"]+reads.calls["Swap"] > 0 {
			t.Errorf("source: %v, destination: %v", reads.calls, writes.calls)
		}
	}
	copyAgain(5, 2)
	copyAgain(0, 0)
	add(t, log, "e")
	copyAgain(1, 0)
	must(t, durable.New(b).Erase(ctx, "k", scenario.Lease(t, 3)))
	copyAgain(0, 1)
	wantKeys(t, durable.New(target))
	for name := range target.List(ctx, scenario.ID("k")) {
		t.Errorf("%s remains", name)
	}
}

func TestCopyRefusesOtherDestinations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		b, _ := history(t)
		other, _ := history(t)
		old, _ := goldenDir(t)
		source, othersCopy, adopted, oldCopy := durable.New(b), durable.New(memory()), durable.New(memory()), durable.New(memory())
		must(t, durable.New(other).CopyTo(ctx, othersCopy, nil))
		must(t, source.CopyTo(ctx, adopted, nil))
		must(t, adopted.Adopt(ctx, newSite(t), "notes"))
		for _, to := range []*durable.Store{source, durable.New(other), durable.New(old), othersCopy, adopted} {
			wantError(t, source.CopyTo(ctx, to, nil), durable.ErrWrongStore)
		}
		wantError(t, othersCopy.CopyTo(ctx, othersCopy, nil), durable.ErrWrongStore)
		wantError(t, durable.New(memory()).CopyTo(ctx, othersCopy, nil), durable.ErrWrongStore)

		// A store of 0.2.0 has no identity, until it is upgraded.
		must(t, durable.New(old).CopyTo(ctx, oldCopy, nil))
		stranger := memory()
		durable.WriteRuns(t, stranger, "x", 1)
		wantError(t, durable.New(stranger).CopyTo(ctx, oldCopy, nil), durable.ErrWrongStore)
		write(t, durable.New(old), "k", scenario.Lease(t, 3), "e")
		must(t, durable.New(old).CopyTo(ctx, oldCopy, nil))
		wantExport(t, oldCopy, "k", "a b c d e")
	})
}

// generated is a store with n equal keys that takes no memory.
type generated struct {
	durable.Backend
	n            int
	listed, read *atomic.Int64
}

func (g generated) IDs(context.Context) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for i := 0; i < g.n && yield(scenario.ID("k"), nil); i++ {
			g.listed.Add(1)
		}
	}
}

// Each tool reads a bounded number of keys ahead, and makes a fixed number of calls per key.
func TestToolsStreamTheStore(t *testing.T) {
	ctx := t.Context()
	b, _ := history(t)
	backup := durable.New(memory())
	must(t, durable.New(b).CopyTo(ctx, backup, nil))
	for name, tool := range map[string]func(*durable.Store, func(durable.KeyInfo)) error{
		"list":   func(s *durable.Store, report func(durable.KeyInfo)) error { return s.List(ctx, report) },
		"verify": func(s *durable.Store, report func(durable.KeyInfo)) error { return s.Verify(ctx, report) },
		"copy":   func(s *durable.Store, report func(durable.KeyInfo)) error { return s.CopyTo(ctx, backup, report) },
	} {
		calls := func(n int) int {
			var c counted
			g := generated{c.on(b), n, new(atomic.Int64), new(atomic.Int64)}
			must(t, tool(durable.New(g), func(durable.KeyInfo) {
				if ahead := g.listed.Load() - g.read.Add(1); ahead > 16 {
					t.Fatalf("%s has %d keys in memory", name, ahead)
				}
			}))
			if int(g.read.Load()) != n {
				t.Errorf("%s reported %d of %d keys", name, g.read.Load(), n)
			}
			return c.calls["all"]
		}
		if small, large := calls(100), calls(1000); large > 10*small {
			t.Errorf("%s: %d calls for 100 keys, and %d for 1,000", name, small, large)
		}
	}
}

func TestReadGivesUpWhenCheckpointsOutrunIt(t *testing.T) {
	b, log := history(t)
	var mu sync.Mutex
	lists := 0
	_, err := export(t, durable.New(scenario.Intercepted{Backend: b, Around: func(method string, call func() error) error {
		mu.Lock()
		defer mu.Unlock()
		if method == "List" {
			lists++
			must(t, log.Checkpoint(t.Context(), 4, strings.NewReader("a b c d")))
		}
		return call()
	}}), "k")
	if !errors.Is(err, tenure.ErrUnavailable) || lists > 100 {
		t.Errorf("got %v after %d listings", err, lists)
	}
}

func TestLargeKey(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	ctx, store := t.Context(), durable.New(memory())
	state := strings.Repeat("x", 21<<20)
	must(t, write(t, store, "k", scenario.Lease(t, 1), "a", "b").Checkpoint(ctx, 1, strings.NewReader(state)))
	must(t, errorOf(store.Restore(ctx, "k", scenario.Lease(t, 2), store, 0)))
	if got, err := export(t, store, "k"); err != nil || got != state+" b" {
		t.Errorf("exported %d bytes, error %v", len(got), err)
	}
	must(t, write(t, store, "k", scenario.Lease(t, 3), "c").Extend(ctx, 2, strings.NewReader(" b")))
	want, err := store.Stat(ctx, "k")
	must(t, err)
	must(t, store.List(ctx, func(got durable.KeyInfo) {
		if got != want || got.Seq != 3 || got.Backlog != 1 || got.Epoch != 3 || got.Bytes != 21<<20+2+13 {
			t.Errorf("listed %+v, want %+v", got, want)
		}
	}))
	if left, _ := os.ReadDir(os.TempDir()); len(left) > 0 {
		t.Errorf("%v remain", left)
	}
	wantError(t, errorOf(store.Stat(ctx, "absent")), durable.ErrNotFound)
	wantError(t, errorOf(store.Export(ctx, "k", durable.Options{Apply: newOptions().Apply, Restore: func(io.Reader) error { return io.ErrClosedPipe }})), io.ErrClosedPipe)
}

func TestVerifyFindsDamageAndRestoreRepairsIt(t *testing.T) {
	for _, pattern := range []string{"head", "head/head-*", "head/data-*", "snap-1-1-0", "log-1-1", "log-2-2"} {
		for name, damage := range map[string]func(string) error{
			"removed":     os.RemoveAll,
			"overwritten": func(path string) error { return os.WriteFile(path, []byte("garbage"), 0o600) },
		} {
			if name == "overwritten" && (pattern == "head" || pattern == "head/head-*") {
				continue // they have no content
			}
			t.Run(pattern+" "+name, func(t *testing.T) {
				t.Parallel()
				b, dir := goldenDir(t)
				ctx, store, backup := t.Context(), durable.New(b), durable.New(memory())
				write(t, store, "intact", scenario.Lease(t, 1), "x")
				must(t, store.CopyTo(ctx, backup, nil))
				paths, err := filepath.Glob(filepath.Join(dir, pattern))
				must(t, err)
				must(t, damage(paths[0]))

				var reports []string
				wantError(t, store.Verify(ctx, func(info durable.KeyInfo) {
					reports = append(reports, fmt.Sprint(info.ID == scenario.ID("k"), errors.Is(info.Err, durable.ErrDamaged)))
				}), durable.ErrDamaged)
				slices.Sort(reports)
				if !slices.Equal(reports, []string{"false false", "true true"}) {
					t.Errorf("reports: %q", reports)
				}
				incomplete := memory()
				wantError(t, store.CopyTo(ctx, durable.New(incomplete), nil), durable.ErrDamaged)
				wantExport(t, durable.New(incomplete), "intact", "x")
				if !identity(t, incomplete).Unfinished {
					t.Error("a copy without the damaged key is finished")
				}

				must(t, errorOf(store.Restore(ctx, "k", scenario.Lease(t, 3), backup, 0)))
				must(t, store.Verify(ctx, nil))
				wantKeys(t, store, "intact", "k")
				wantRecords(t, b, 4, "a", "b", "c", "d")
			})
		}
	}
}

func TestRestoreUpToARecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b := t.Context(), memory()
		store := durable.New(b)
		must(t, write(t, store, "k", scenario.Lease(t, 1), "a", "b").Checkpoint(ctx, 2, strings.NewReader("a b")))
		must(t, b.Put(ctx, scenario.ID("k"), "log-1-2", durable.Segment("k", "log-1-2", 3, "c", "d", "rejected")))
		for _, upTo := range []uint64{1, 6} {
			wantError(t, errorOf(store.Restore(ctx, "k", scenario.Lease(t, 2), store, upTo)), tenure.ErrInvalid)
		}
		wantError(t, errorOf(store.Restore(ctx, "k", newSite(t).lease("mail/t/k"), store, 0)), durable.ErrWrongStore)
		wantError(t, errorOf(store.Restore(ctx, "k", scenario.Lease(t, 1), store, 0)), durable.ErrSealed)
		must(t, b.Put(ctx, scenario.ID("k"), "log-1-3", []byte("garbage")))
		wantText(t, errorOf(store.Stat(ctx, "k")), "after record 5")
		must(t, errorOf(store.Restore(ctx, "k", scenario.Lease(t, 2), store, 4)))
		wantExport(t, store, "k", "a b c d")
		must(t, errorOf(store.Restore(ctx, "k", scenario.Lease(t, 3), store, 2)))
		write(t, store, "k", scenario.Lease(t, 4), "e")
		wantRecords(t, b, 5, "a", "b", "e")
	})
}

func TestRestoreAtEveryStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		source, _ := history(t)
		backup := durable.New(source)
		for step, more := int32(1), true; more; step++ {
			live := func() (durable.Backend, *durable.Log) {
				b := memory()
				return b, write(t, durable.New(b), "k", scenario.Lease(t, 1), "old")
			}
			b, _ := live()
			store, crashed := crashAt(b, step)
			_, _ = store.Restore(ctx, "k", scenario.Lease(t, 2), backup, 0) // either state is right
			wantExport(t, durable.New(b), "k", "old", "a b c d")
			more = crashed()

			b, owner := live()
			store, _ = interrupted(b, step, func() {
				_ = owner.Checkpoint(ctx, 1, strings.NewReader("old")) // fails after the swap
				must(t, durable.New(b).Sweep(ctx))
			})
			must(t, errorOf(store.Restore(ctx, "k", scenario.Lease(t, 2), backup, 0)))
			wantError(t, errorOf(owner.Append(ctx, []byte("late"))), durable.ErrSealed)
			wantRecords(t, b, 3, "a", "b", "c", "d")

			b, _ = live()
			var successor *scenario.State
			store, reached := interrupted(b, step, func() {
				var log *durable.Log
				log, successor = open(t, b, 3)
				add(t, log, "new")
			})
			if _, err := store.Restore(ctx, "k", scenario.Lease(t, 2), backup, 0); reached() {
				if (err == nil) != ((*successor)[0] == "a") {
					t.Errorf("step %d: error %v, and the successor has %q", step, err, *successor)
				}
				wantRecords(t, b, 4, *successor...)
			}
		}
	})
}

// A second copy that overtakes the first must not make it ask for a new lease.
func TestOverlappingCopiesNameTheirCause(t *testing.T) {
	ctx := t.Context()
	for step, more := 1, true; more; step++ {
		b, log := history(t)
		source, backup := durable.New(b), newGuarded()
		must(t, source.CopyTo(ctx, durable.New(backup), nil))
		must(t, log.Checkpoint(ctx, 3, strings.NewReader("a b c")))
		var mu sync.Mutex
		calls := 0
		overtaken := durable.New(backup.intercepted(func(_ string, call func() error) error {
			mu.Lock()
			defer mu.Unlock()
			calls++
			if calls == step {
				add(t, log, "e")
				must(t, log.Checkpoint(ctx, 5, strings.NewReader("a b c d e")))
				must(t, source.CopyTo(ctx, durable.New(backup), nil))
			}
			return call()
		}))
		var keyErr error
		err := source.CopyTo(ctx, overtaken, func(info durable.KeyInfo) { keyErr = info.Err })
		if errors.Is(errors.Join(err, keyErr), durable.ErrSealed) {
			t.Errorf("overtaken at step %d: %v, %v", step, err, keyErr)
		}
		more = calls >= step
	}
}
