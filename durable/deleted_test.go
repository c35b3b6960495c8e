package durable_test

import (
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/durabletest"
	"example.com/tenure/durable/internal/scenario"
)

const keptFor = time.Minute

func keeping(t *testing.T, b durable.Backend) *durable.Store {
	store := durable.New(b)
	must(t, store.SetKeepDeleted(t.Context(), nil, "", keptFor))
	return store
}

func binObjects(t *testing.T, b durable.Backend) (names []string) {
	for name, err := range b.List(t.Context(), durable.BinID("k")) {
		must(t, err)
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// undeleted returns the state in the newest copy. It changes nothing in from.
func undeleted(t *testing.T, from *durable.Store) (string, error) {
	store := durable.New(memory())
	if _, err := store.Undelete(t.Context(), "k", scenario.Lease(t, 100), from, 0); err != nil {
		return "", err
	}
	return export(t, store, "k")
}

func wantKept(t *testing.T, from *durable.Store, want ...string) {
	t.Helper()
	if got, err := undeleted(t, from); err != nil || !slices.Contains(want, got) {
		t.Errorf("the kept copy has %q with error %v, want one of %q", got, err, want)
	}
}

// The golden file has the store of history, after epoch 3 has erased the key at second 0.
func TestKeptCopyFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, _ := loadDump(t, "testdata/kept1.golden")
		store := durable.New(b)
		must(t, errors.Join(store.Sweep(t.Context()), store.Verify(t.Context(), nil)))
		wantKept(t, store, "a b c d")
		var all []durable.Deletion
		must(t, store.ListDeleted(t.Context(), func(d durable.Deletion) { all = append(all, d) }))
		if len(all) != 1 || all[0].Key != "k" || all[0].Epoch != 3 || !all[0].Expires.Equal(second(60).Time) {
			t.Errorf("got %+v", all)
		}
		if settings, err := store.Settings(t.Context()); err != nil || settings.KeepDeleted != keptFor {
			t.Errorf("got %+v, %v", settings, err)
		}
	})
}

func TestConformanceWithKeptCopies(t *testing.T) {
	b := memory()
	keeping(t, b)
	durabletest.Run(t, b)
}

func TestEraseKeepsNothingByDefault(t *testing.T) {
	b, _ := history(t)
	store := durable.New(b)
	must(t, store.Erase(t.Context(), "k", scenario.Lease(t, 3)))
	wantError(t, errorOf(undeleted(t, store)), durable.ErrNotKept)
	if left := binObjects(t, b); len(left) > 0 {
		t.Errorf("%v remain", left)
	}
}

func TestUndelete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b := t.Context(), memory()
		_, owner := chronicle(t, b)
		store := keeping(t, b)
		for _, epoch := range []uint64{3, 3, 4} { // a repeated deletion does not hide the copy
			must(t, store.Erase(ctx, "k", scenario.Lease(t, epoch)))
		}
		wantKeys(t, store)
		wantError(t, errorOf(store.Stat(ctx, "k")), durable.ErrNotFound)

		// A new tenant of that name starts empty, and is not replaced.
		namesake := write(t, store, "k", scenario.Lease(t, 5), "new")
		wantError(t, errorOf(store.Undelete(ctx, "k", scenario.Lease(t, 6), store, 0)), durable.ErrInUse)
		add(t, namesake, "newer")
		must(t, store.Erase(ctx, "k", scenario.Lease(t, 7)))
		wantKept(t, store, "new newer")

		wantError(t, errorOf(store.Undelete(ctx, "k", scenario.Lease(t, 7), store, 3)), durable.ErrSealed)
		wantError(t, errorOf(store.Undelete(ctx, "k", scenario.Lease(t, 8), store, 4)), durable.ErrNotKept)
		wantError(t, errorOf(store.Undelete(ctx, "k", newSite(t).lease("other/t/k"), store, 3)), durable.ErrWrongStore)
		if info, err := store.Undelete(ctx, "k", scenario.Lease(t, 8), store, 3); err != nil || info.Epoch != 8 || info.Seq != 8 {
			t.Fatalf("got %+v, %v", info, err)
		}
		wantError(t, errorOf(owner.Append(ctx, []byte("late"))), durable.ErrSealed)
		wantRecords(t, b, 9, strings.Fields(alphabet)...)
		must(t, errors.Join(store.Sweep(ctx), store.Verify(ctx, nil)))
	})
}

func TestAKeptCopyExpiresOrIsPurgedAlsoInABackup(t *testing.T) {
	for name, end := range map[string]func(*testing.T, *durable.Store){
		"expired": func(t *testing.T, s *durable.Store) { time.Sleep(keptFor) },
		"purged": func(t *testing.T, s *durable.Store) {
			if n, err := s.Purge(t.Context(), "k"); n != 1 || err != nil {
				t.Errorf("purged %d, %v", n, err)
			}
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, copied := t.Context(), memory()
			b, _ := history(t)
			store, backup := keeping(t, b), durable.New(copied)
			must(t, store.Erase(ctx, "k", scenario.Lease(t, 3)))
			must(t, store.SetKeepDeleted(ctx, nil, "", 0))
			must(t, errors.Join(store.Sweep(ctx), store.CopyTo(ctx, backup, nil), backup.Sweep(ctx)))
			for _, object := range binObjects(t, copied) {
				overwrite(t, copied, durable.BinID("k"), object)
				wantError(t, backup.Verify(ctx, nil), durable.ErrDamaged)
				must(t, store.CopyTo(ctx, backup, nil))
				wantKept(t, backup, "a b c d")
			}

			end(t, store)
			wantError(t, errorOf(undeleted(t, store)), durable.ErrNotKept)
			must(t, errors.Join(store.CopyTo(ctx, backup, nil), store.Sweep(ctx)))
			if left := append(binObjects(t, b), binObjects(t, copied)...); len(left) > 0 {
				t.Errorf("%s: %v remain", name, left)
			}
		})
	}
}

func TestABackupHasTheKeyOrItsKeptCopyAtEveryStep(t *testing.T) {
	for step, more := int32(1), true; more; step++ {
		ctx, copied := t.Context(), memory()
		b, _ := history(t)
		store, backup := keeping(t, b), durable.New(copied)
		must(t, store.CopyTo(ctx, backup, nil))
		must(t, store.Erase(ctx, "k", scenario.Lease(t, 3)))
		crashing, crashed := crashAt(copied, step)
		_ = store.CopyTo(ctx, crashing, nil)
		more = crashed()
		if got, _ := export(t, backup, "k"); got != "a b c d" {
			wantKept(t, backup, "a b c d")
		}
	}
}

func TestARolledBackSourceLeavesTheKeptCopyInItsBackup(t *testing.T) {
	ctx, backup := t.Context(), durable.New(memory())
	b, _ := history(t)
	store := keeping(t, b)
	must(t, store.Erase(ctx, "k", scenario.Lease(t, 3)))
	write(t, store, "k", scenario.Lease(t, 4), "new")
	earlier := durable.New(clone(t, b))
	must(t, store.Erase(ctx, "k", scenario.Lease(t, 5)))
	must(t, store.CopyTo(ctx, backup, nil))
	wantError(t, earlier.CopyTo(ctx, backup, nil), durable.ErrWrongStore)
	wantKept(t, backup, "new")
}

// Before each call of the deletion, the former owner appends and checkpoints, and a sweep runs.
func TestAKeptCopyHasEveryAcknowledgedRecord(t *testing.T) {
	for step, more := int32(1), true; more; step++ {
		ctx := t.Context()
		b, owner := history(t)
		store, allowed := keeping(t, b), []string{"a b c d", "a b c d e"}
		erasing, reached := interrupted(b, step, func() {
			if errorOf(owner.Append(ctx, []byte("e"))) == nil {
				allowed = allowed[1:]
				must(t, owner.Checkpoint(ctx, 5, strings.NewReader("a b c d e")))
			}
			must(t, store.Sweep(ctx))
		})
		must(t, erasing.Erase(ctx, "k", scenario.Lease(t, 3)))
		more = reached()
		wantKept(t, store, allowed...)
	}
}

// Before each call of an undo, a tenure with an earlier epoch creates the key again.
func TestUndeleteNeverReplacesAKey(t *testing.T) {
	for step, more := int32(1), true; more; step++ {
		ctx := t.Context()
		b, _ := history(t)
		must(t, keeping(t, b).Erase(ctx, "k", scenario.Lease(t, 3)))
		want := "a b c d"
		store, reached := interrupted(b, step, func() {
			if log, err := tryOpen(t, b, 4, newOptions()); err == nil {
				add(t, log, "new")
				want = "new"
			}
		})
		_, err := store.Undelete(ctx, "k", scenario.Lease(t, 5), store, 0)
		if errors.Is(err, durable.ErrInUse) != (want == "new") {
			t.Errorf("step %d: got %v for a key with %q", step, err, want)
		}
		more = reached()
		wantExport(t, durable.New(b), "k", want)
	}
}

// The deletion stops at each disk operation, and then the power fails.
func TestPowerLossKeepsTheKeyOrItsCopy(t *testing.T) {
	for step, more := int32(1), true; more; step++ {
		synctest.Test(t, func(t *testing.T) {
			ctx, disk := t.Context(), durable.NewMemDisk()
			b := disk.Mount(nil)
			store := keeping(t, b)
			write(t, store, "k", scenario.Lease(t, 1), "a", "b")
			var calls atomic.Int32
			_ = durable.New(disk.Mount(func() error {
				if calls.Add(1) >= step {
					return errFinal
				}
				return nil
			})).Erase(ctx, "k", scenario.Lease(t, 2))
			more = calls.Load() >= step
			disk.LosePower(func() bool { return step%2 == 0 })
			must(t, store.Erase(ctx, "k", scenario.Lease(t, 3)))
			must(t, errors.Join(store.Sweep(ctx), store.Verify(ctx, nil)))
			wantKept(t, store, "a b")
			time.Sleep(keptFor)
			must(t, store.Sweep(ctx))
			if left := binObjects(t, b); len(left) > 0 {
				t.Errorf("step %d: %v remain", step, left)
			}
		})
	}
}

func TestADamagedKeyCanBeDeleted(t *testing.T) {
	for damaged, want := range map[string]string{"log-2-3": "a b c", "snap-1-1-0": ""} {
		ctx := t.Context()
		b, _ := history(t)
		overwrite(t, b, scenario.ID("k"), damaged)
		store := keeping(t, b)
		must(t, store.Erase(ctx, "k", scenario.Lease(t, 3)))
		must(t, errors.Join(store.Verify(ctx, nil), store.CopyTo(ctx, durable.New(memory()), nil)))
		copies, err := store.Deleted(ctx, "k")
		must(t, err)
		if got, err := undeleted(t, store); !copies[0].Damaged || got != want || errors.Is(err, durable.ErrDamaged) != (want == "") {
			t.Errorf("%s: the copy %+v has %q, %v", damaged, copies[0], got, err)
		}
	}
}

func TestAFullStoreKeepsTheKey(t *testing.T) {
	ctx, disk := t.Context(), durable.NewSmallDisk(1000)
	b := disk.Mount()
	store := keeping(t, b)
	write(t, store, "k", scenario.Lease(t, 1), "a")
	disk.Fill()
	wantText(t, store.Erase(ctx, "k", scenario.Lease(t, 2)), "keep a copy", "no space")
	wantExport(t, store, "k", "a")
	must(t, store.SetKeepDeleted(ctx, nil, "", 0))
	must(t, store.Erase(ctx, "k", scenario.Lease(t, 3)))
}
