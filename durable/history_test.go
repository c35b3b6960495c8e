package durable_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/durable/durabletest"
	"example.com/tenure/durable/internal/scenario"
)

const retention = 20 * time.Second

func retaining(t testing.TB, b durable.Backend) durable.Backend {
	must(t, durable.New(b).SetRetention(t.Context(), nil, "", retention))
	return b
}

func exportAt(t *testing.T, store *durable.Store, at durable.Point) (string, error) {
	var state scenario.State
	_, err := store.ExportAt(t.Context(), "k", at, state.Options())
	return strings.Join(state, " "), err
}

func wantAt(t *testing.T, store *durable.Store, at durable.Point, want string) {
	t.Helper()
	if got, err := exportAt(t, store, at); err != nil || got != want {
		t.Errorf("at %v: got %q, %v, want %q", at, got, err, want)
	}
}

func mark(bookmark string) durable.Point { return durable.Point{Bookmark: bookmark} }

func bookmarks(t *testing.T, store *durable.Store) string {
	t.Helper()
	var all []string
	for p, err := range store.History(t.Context(), "k") {
		must(t, err)
		all = append(all, strings.TrimSuffix(p.Bookmark+"<"+p.Restored, "<"))
	}
	return strings.Join(all, " ")
}

func atticObjects(t *testing.T, b durable.Backend) (names []string) {
	for name, err := range b.List(t.Context(), durable.AtticID("k")) {
		must(t, err)
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

const alphabet = "a b c d e f g h"

// letters returns the state after n records.
func letters(n int) string { return strings.TrimSpace(alphabet[:min(2*n, len(alphabet))]) }

// second returns the point n seconds after the start of virtual time.
func second(n float64) durable.Point {
	return durable.Point{Time: time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC).Add(time.Duration(n * float64(time.Second)))}
}

// chronicle writes one letter per second to key "k", from second 1 to 8. Epoch 1 checkpoints
// after b and extends after d. Epoch 2 writes from e on, and checkpoints after f.
func chronicle(t *testing.T, b durable.Backend) (*durable.Store, *durable.Log) {
	ctx, store := t.Context(), durable.New(retaining(t, b))
	log := write(t, store, "k", scenario.Lease(t, 1))
	for i, letter := range strings.Fields(alphabet) {
		if i == 4 {
			log = write(t, store, "k", scenario.Lease(t, 2))
		}
		time.Sleep(time.Second)
		switch add(t, log, letter); letter {
		case "b", "f":
			must(t, log.Checkpoint(ctx, uint64(i+1), strings.NewReader(letters(i+1))))
		case "d":
			must(t, log.Extend(ctx, 4, strings.NewReader(" c d")))
		}
	}
	time.Sleep(time.Second)
	return store, log
}

// The golden file has the store of chronicle, after epoch 3 has restored bookmark 1-3 at second 9.
func TestHistoryFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, fresh := t.Context(), memory()
		old, golden := loadDump(t, "testdata/history4.golden")
		store := durable.New(old)
		must(t, store.Verify(ctx, nil))
		if got, want := bookmarks(t, store), "3-3<1-3 2-8 2-7 2-6 2-5 1-4 1-3 1-2 1-1 0-0"; got != want || identity(t, old).Retention != retention {
			t.Errorf("the history is %q, want %q", got, want)
		}
		for n := range 9 {
			wantAt(t, store, second(float64(n)), letters(n))
		}
		wantRecords(t, old, 4, "a", "b", "c")

		store, _ = chronicle(t, fresh)
		must(t, errorOf(store.RestoreAt(ctx, "k", scenario.Lease(t, 3), mark("1-3"))))
		written := dump(t, fresh)
		for path, want := range golden {
			if hasNonce := strings.HasSuffix(path, "head") || strings.Contains(path, "index"); len(written[path]) != len(want) || !hasNonce && !slices.Equal(written[path], want) {
				t.Errorf("%s differs from the golden file; a changed format needs a new version", path)
			}
		}
	})
}

// loadDump returns a backend with the content of a golden file that has the result of dump.
func loadDump(t *testing.T, file string) (b durable.Backend, golden map[string][]byte) {
	data, err := os.ReadFile(file)
	must(t, err)
	must(t, json.Unmarshal(data, &golden))
	b = memory()
	for path, data := range golden {
		if id, isHead := strings.CutSuffix(path, "/head"); isHead {
			must(t, errorOf(b.Swap(t.Context(), id, "", data)))
		}
	}
	for path, data := range golden {
		if id, name, _ := strings.Cut(path, "/"); name != "head" {
			must(t, b.Put(t.Context(), id, name, data))
		}
	}
	return b, golden
}

// dump returns all heads and objects by their paths.
func dump(t *testing.T, b durable.Backend) map[string][]byte {
	ctx, all := t.Context(), make(map[string][]byte)
	for id, err := range b.IDs(ctx) {
		must(t, err)
		all[id+"/head"], _, err = b.Head(ctx, id)
		must(t, err)
		for name, err := range b.List(ctx, id) {
			must(t, err)
			all[id+"/"+name], err = b.Get(ctx, id, name)
			must(t, err)
		}
	}
	return all
}

func TestConformanceWithARetention(t *testing.T) { durabletest.Run(t, retaining(t, memory())) }

func TestRestoreToAPointAndUndo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b := t.Context(), memory()
		store, owner := chronicle(t, b)
		for n := range 9 {
			wantAt(t, store, second(float64(n)), letters(n))
			wantAt(t, store, second(float64(n)+0.999), letters(n))
		}
		wantAt(t, store, durable.Point{Time: time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)}, alphabet)
		for _, at := range []durable.Point{second(-1), {Time: time.Date(1000, 1, 1, 0, 0, 0, 0, time.UTC)}, mark("1-5")} {
			wantError(t, errorOf(exportAt(t, store, at)), durable.ErrNoHistory)
			wantText(t, errorOf(store.RestoreAt(ctx, "k", scenario.Lease(t, 3), at)), "begins at 2000-01-01T00:00:00Z with bookmark 0-0")
		}
		for _, at := range []durable.Point{{}, mark("1"), mark("1-2x"), mark("01-2"), mark("-1-2")} {
			wantError(t, errorOf(store.PointAt(ctx, "k", at)), tenure.ErrInvalid)
		}
		must(t, owner.Check(ctx))

		info, err := store.RestoreAt(ctx, "k", scenario.Lease(t, 3), second(3.5))
		if err != nil || info.Undo != "2-8" || info.Seq != 3 || info.Key != "k" {
			t.Fatalf("got %+v, %v", info, err)
		}
		wantError(t, errorOf(owner.Append(ctx, []byte("late"))), durable.ErrSealed)
		time.Sleep(time.Second)
		write(t, store, "k", scenario.Lease(t, 4), "x")
		wantExport(t, store, "k", "a b c x")
		must(t, errorOf(store.RestoreAt(ctx, "k", scenario.Lease(t, 5), mark(info.Undo))))
		wantRecords(t, b, 6, strings.Fields(alphabet)...)
		if got, want := bookmarks(t, store), "5-8<2-8 4-4 3-3<1-3 2-8 2-7 2-6 2-5 1-4 1-3 1-2 1-1 0-0"; got != want {
			t.Errorf("the history is %q, want %q", got, want)
		}
		wantAt(t, store, mark("4-4"), "a b c x")
		must(t, store.Verify(ctx, nil))
	})
}

func TestHistoryBeginsAtTheNextOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		b, owner := history(t)
		store := durable.New(retaining(t, b))
		add(t, owner, "e")
		wantError(t, errorOf(store.Earliest(ctx, "k")), durable.ErrNoHistory)
		wantError(t, errorOf(store.Earliest(ctx, "absent")), durable.ErrNotFound)

		// A restore can be undone even then.
		info, err := store.Restore(ctx, "k", scenario.Lease(t, 3), store, 2)
		must(t, err)
		wantAt(t, store, mark(info.Undo), "a b c d e")
		if got := bookmarks(t, store); got != "3-2 2-5" {
			t.Errorf("the history is %q", got)
		}
	})
}

func TestRetentionAddsNoCallToAppendsAndWakes(t *testing.T) {
	var calls []map[string]int
	for _, b := range []durable.Backend{memory(), retaining(t, memory())} {
		log, _ := open(t, b, 1)
		add(t, log, "a")
		must(t, log.Checkpoint(t.Context(), 1, strings.NewReader("a")))
		add(t, log, "b")
		var c counted
		log, _ = open(t, c.on(b), 2)
		add(t, log, "c", "d")
		calls = append(calls, c.calls)
	}
	if !maps.Equal(calls[0], calls[1]) {
		t.Errorf("without a retention: %v, with one: %v", calls[0], calls[1])
	}
}

// Without a retention, and again after it is turned off and the key restored, 0.3.0 can read the key.
func TestFormatsWithoutARetention(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, off := t.Context(), memory()
		never, _ := history(t)
		store, _ := chronicle(t, off)
		must(t, store.SetRetention(ctx, nil, "", durable.RetentionOff))
		if info, err := store.Restore(ctx, "k", scenario.Lease(t, 3), store, 0); err != nil || info.Undo != "" {
			t.Fatalf("got %+v, %v", info, err)
		}
		must(t, store.Sweep(ctx))
		for _, b := range []durable.Backend{never, off} {
			write(t, durable.New(b), "k", scenario.Lease(t, 4), "x")
			if head, _, err := b.Head(ctx, scenario.ID("k")); err != nil || head[7] != 1 || len(atticObjects(t, b)) > 0 {
				t.Errorf("the head is %x, %v, and the attic has %v", head, err, atticObjects(t, b))
			}
			for _, name := range scenario.Objects(t, b, "k") {
				if data, err := b.Get(ctx, scenario.ID("k"), name); err != nil || strings.HasPrefix(name, "log") && data[15] == 0 {
					t.Errorf("%s is %x, %v", name, data, err)
				}
			}
		}
	})
}

func TestSetRetention(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b, cluster := t.Context(), memory(), newSite(t)
		store, backup := durable.New(b), memory()
		must(t, store.Bind(ctx, cluster, "notes"))
		cluster.lease("notes/m/new?addr=a&v=3")
		old := cluster.lease("notes/m/old?addr=a&v=2")
		wantText(t, store.SetRetention(ctx, cluster, "notes", time.Hour), "0.3.0 or earlier")
		must(t, old.Release(ctx))
		wantError(t, store.SetRetention(ctx, nil, "", time.Hour), tenure.ErrInvalid)
		wantError(t, store.SetRetention(ctx, cluster, "mail", time.Hour), durable.ErrWrongStore)
		for _, d := range []time.Duration{0, -time.Hour} {
			wantError(t, store.SetRetention(ctx, cluster, "notes", d), tenure.ErrInvalid)
		}
		if got := identity(t, b).Retention; got != 0 {
			t.Errorf("a refused call set %v", got)
		}
		must(t, store.SetRetention(ctx, cluster, "notes", time.Hour))
		must(t, store.CopyTo(ctx, durable.New(backup), nil))
		wantError(t, durable.New(backup).SetRetention(ctx, cluster, "notes", durable.RetentionOff), durable.ErrWrongStore)
		must(t, durable.New(backup).Adopt(ctx, newSite(t), "notes"))
		if got := identity(t, backup).Retention; got != time.Hour {
			t.Errorf("an adopted copy has the retention %v", got)
		}
	})
}

func TestAnAdoptedCopyContinuesTheHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, backup := t.Context(), durable.New(memory())
		store, _ := chronicle(t, memory())
		must(t, store.CopyTo(ctx, backup, nil))
		must(t, backup.Adopt(ctx, newSite(t), "notes"))
		must(t, write(t, backup, "k", scenario.Lease(t, 3), "i").Checkpoint(ctx, 9, strings.NewReader(alphabet+" i")))
		must(t, errors.Join(backup.Sweep(ctx), backup.Verify(ctx, nil)))
		if got := bookmarks(t, backup); got != "3-9 2-8 2-7 2-6" {
			t.Errorf("the history is %q", got)
		}
		wantAt(t, backup, second(6), letters(6))
	})
}

func TestSweepExpiresAndEraseDeletesHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b := t.Context(), memory()
		store, _ := chronicle(t, b)
		for cutoff, chapters := range []int{3, 3, 2, 2, 1, 1, 0, 0} {
			sleepUntilCutoff(float64(cutoff))
			must(t, errors.Join(store.Sweep(ctx), store.Verify(ctx, nil)))
			wantAt(t, store, second(float64(cutoff)), letters(cutoff))
			wantError(t, errorOf(exportAt(t, store, second(float64(cutoff)-0.1))), durable.ErrNoHistory)
			if left := atticObjects(t, b); strings.Count(fmt.Sprint(left), "index") != chapters {
				t.Errorf("at cutoff %d the history has %v, want %d chapters", cutoff, left, chapters)
			}
		}
		if left := atticObjects(t, b); len(left) > 0 {
			t.Errorf("%v have not expired", left)
		}
	})
	synctest.Test(t, func(t *testing.T) {
		for step, more := int32(1), true; more; step++ {
			ctx, b := t.Context(), memory()
			store, _ := chronicle(t, b)
			paused, reached := interrupted(b, step, func() { must(t, store.Erase(ctx, "k", scenario.Lease(t, 5))) })
			if log, _ := paused.Open(ctx, "k", scenario.Lease(t, 4), newOptions()); log != nil {
				_ = log.Checkpoint(ctx, 8, strings.NewReader(alphabet)) // it fails if the key is erased
			}
			if more = reached(); more && len(atticObjects(t, b)) > 0 {
				t.Errorf("step %d: %v outlived Erase", step, atticObjects(t, b))
			}
		}
	})
}

// Whenever a sweep stops, every point that is still listed can be read.
func TestSweepOfHistoryStopsAtEveryObject(t *testing.T) {
	for deletions, more := 0, true; more; deletions++ {
		synctest.Test(t, func(t *testing.T) {
			b := memory()
			store, _ := chronicle(t, b)
			time.Sleep(2 * retention)
			more = durable.New(&slowDeletes{b, deletions}).Sweep(t.Context()) != nil
			must(t, store.SetRetention(t.Context(), nil, "", 10*retention)) // History hides what has expired
			for p, err := range store.History(t.Context(), "k") {
				must(t, err)
				must(t, errorOf(exportAt(t, store, p)))
			}
			must(t, store.SetRetention(t.Context(), nil, "", retention))
			must(t, store.Sweep(t.Context()))
			if len(atticObjects(t, b)) > 0 {
				t.Errorf("%v remain", atticObjects(t, b))
			}
		})
	}
}

// slowDeletes deletes the objects of a batch from the last to the first, and fails when left is 0.
type slowDeletes struct {
	durable.Backend
	left int
}

func (s *slowDeletes) Delete(ctx context.Context, id string, names []string) error {
	for _, name := range slices.Backward(slices.Sorted(slices.Values(names))) {
		if s.left--; s.left < 0 {
			return errFinal
		}
		if err := s.Backend.Delete(ctx, id, []string{name}); err != nil {
			return err
		}
	}
	return nil
}

func TestRestoreAtRepairsADamagedLog(t *testing.T) {
	for damaged, lastWhole := range map[string]int{"log-2-6": 6, "log-2-7": 7, "snap-2-1-0": 5, "head": 6} {
		synctest.Test(t, func(t *testing.T) {
			ctx, b, id := t.Context(), memory(), scenario.ID("k")
			store, _ := chronicle(t, b)
			if _, version, _ := b.Head(ctx, id); damaged == "head" {
				must(t, errorOf(b.Swap(ctx, id, version, []byte("garbage"))))
			} else {
				overwrite(t, b, id, damaged)
			}
			check := func() {
				t.Helper()
				_ = store.Sweep(ctx) // it may fail, but must delete nothing
				for n := range lastWhole + 1 {
					wantAt(t, store, second(float64(n)), letters(n))
				}
				wantError(t, errorOf(exportAt(t, store, second(8))), durable.ErrDamaged)
			}
			check()
			must(t, errorOf(store.RestoreAt(ctx, "k", scenario.Lease(t, 3), second(float64(lastWhole)))))
			check()
			must(t, store.Verify(ctx, nil))
			wantRecords(t, b, 4, strings.Fields(letters(lastWhole))...)
		})
	}
}

func TestCheckpointRepairsADamagedSegment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := memory()
		store, owner := chronicle(t, b)
		overwrite(t, b, scenario.ID("k"), "log-2-7")
		must(t, owner.Checkpoint(t.Context(), 8, strings.NewReader(alphabet)))
		wantAt(t, store, second(7), letters(7))
		wantText(t, errorOf(exportAt(t, store, second(8))), "last whole state before it has bookmark 2-7")
		wantAt(t, store, second(9), alphabet)
	})
}

func TestDamagedHistoryIsReportedAndExpires(t *testing.T) {
	for _, name := range []string{"past-index-1-2-0", "past-index-2-1-0", "past-pack-1-1-0", "past-snap-1-2-1"} {
		for _, removed := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				ctx, b := t.Context(), memory()
				store, owner := chronicle(t, b)
				overwrite(t, b, durable.AtticID("k"), name)
				if removed {
					must(t, b.Delete(ctx, durable.AtticID("k"), []string{name}))
				}
				must(t, owner.Checkpoint(ctx, 8, strings.NewReader(alphabet)))
				before := atticObjects(t, b)
				_ = store.Sweep(ctx)
				if !slices.Equal(atticObjects(t, b), before) {
					t.Errorf("%s: Sweep left %v of %v", name, atticObjects(t, b), before)
				}
				wantError(t, store.Verify(ctx, nil), durable.ErrDamaged)
				wantAt(t, store, second(7), letters(7))
				time.Sleep(2 * retention)
				must(t, errors.Join(store.Sweep(ctx), store.Verify(ctx, nil)))
				if len(atticObjects(t, b)) > 0 {
					t.Errorf("%s: %v remain", name, atticObjects(t, b))
				}
			})
		}
	}
}

// The owner appends and checkpoints before every call of the reader.
func TestCheckpointsCannotOutrunAReaderOfHistory(t *testing.T) {
	for name, read := range map[string]func(*testing.T, *durable.Store, *scenario.State) error{
		"Export": func(t *testing.T, s *durable.Store, state *scenario.State) error {
			return errorOf(s.Export(t.Context(), "k", state.Options()))
		},
		"ExportAt": func(t *testing.T, s *durable.Store, state *scenario.State) error {
			return errorOf(s.ExportAt(t.Context(), "k", second(8), state.Options()))
		},
		"Replay": func(t *testing.T, s *durable.Store, state *scenario.State) error {
			options := state.Options()
			options.Reset = func() error { *state = nil; return nil }
			return errorOf(s.Replay(t.Context(), "k", options))
		},
		"CopyTo": func(t *testing.T, s *durable.Store, state *scenario.State) error {
			backup := durable.New(memory())
			return errors.Join(s.CopyTo(t.Context(), backup, nil), s.Verify(t.Context(), nil), errorOf(backup.Export(t.Context(), "k", state.Options())))
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			b, turn := memory(), make(chan struct{}, 1)
			_, owner := chronicle(t, b)
			var got, want scenario.State = nil, strings.Fields(alphabet)
			err := read(t, durable.New(scenario.Intercepted{Backend: b, Around: func(_ string, call func() error) error {
				turn <- struct{}{}
				defer func() { <-turn }()
				want = append(want, fmt.Sprint(len(want)))
				add(t, owner, want[len(want)-1])
				must(t, owner.Checkpoint(t.Context(), uint64(len(want)-1), want[:len(want)-1].Snapshot()))
				return call()
			}}), &got)
			if err != nil || len(got) < 8 || !slices.Equal(got, want[:len(got)]) {
				t.Errorf("%s got %v, %v", name, got, err)
			}
		})
	}
}

// An import is a checkpoint that changes the state without a record.
func TestAReaderDoesNotSkipAnImport(t *testing.T) {
	for _, emptySnapshot := range []bool{false, true} {
		for step, more := int32(1), true; more; step++ {
			ctx, b := t.Context(), retaining(t, memory())
			if log, _ := open(t, b, 1); emptySnapshot {
				must(t, log.Checkpoint(ctx, 0, strings.NewReader("")))
			}
			log, _ := open(t, b, 2)
			store, reached := interrupted(b, step, func() {
				must(t, log.Checkpoint(ctx, 0, strings.NewReader("imported")))
				add(t, log, "+a")
			})
			var got strings.Builder
			_, err := store.Export(ctx, "k", durable.Options{
				Apply:   func(_ uint64, record []byte) error { return errorOf(got.Write(record)) },
				Restore: func(r io.Reader) error { return errorOf(io.Copy(&got, r)) },
			})
			more = reached()
			if err != nil || got.String() != "" && got.String() != "imported+a" {
				t.Errorf("step %d: exported %q, %v", step, &got, err)
			}
		}
	}
}

func TestRestoreAtRefusesForgottenData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, store, cluster := t.Context(), durable.New(retaining(t, memory())), newSite(t)
		lease := cluster.lease("notes/t/k")
		write(t, store, "k", lease, "a")
		must(t, errors.Join(errorOf(lease.Forget(ctx)), lease.Release(ctx)))
		wantError(t, errorOf(store.RestoreAt(ctx, "k", cluster.lease("notes/t/k"), durable.Point{Time: time.Now()})), durable.ErrForgotten)
	})
}

func TestFindingAPointReadsFewChapters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const chapters = 256
		b := memory()
		must(t, durable.New(b).SetRetention(t.Context(), nil, "", time.Hour))
		log, state := open(t, b, 1)
		for n := range uint64(chapters) {
			time.Sleep(time.Second)
			add(t, log, "x")
			must(t, log.Checkpoint(t.Context(), n+1, state.Snapshot()))
		}
		for n := 1; n <= chapters; n += 15 {
			for _, at := range []durable.Point{second(float64(n) + 0.5), mark(fmt.Sprint("1-", n))} {
				var c counted
				wantAt(t, durable.New(c.on(b)), at, strings.Join(repeat(n), " "))
				if c.calls["all"] > 24 {
					t.Errorf("at %v: %v", at, c.calls)
				}
			}
		}
	})
}

func TestAChapterOfLargeSegments(t *testing.T) {
	store := durable.New(retaining(t, memory()))
	records := []string{"a", strings.Repeat("b", durable.MaxRecordBytes), strings.Repeat("c", 3<<20), "d"}
	must(t, write(t, store, "k", scenario.Lease(t, 1), append(records, "e")...).Checkpoint(t.Context(), 5, strings.NewReader("")))
	if got, err := exportAt(t, store, mark("1-4")); err != nil || got != strings.Join(records, " ") {
		t.Errorf("got %d bytes, %v", len(got), err)
	}
}

func TestClocksThatDisagree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b := t.Context(), memory()
		store, _ := chronicle(t, b)
		slow := durable.New(b)
		slow.SetClock(func() time.Time { return second(2.5).Time })
		// A checkpoint without a record does not move the state back in time.
		log := write(t, slow, "k", scenario.Lease(t, 3))
		must(t, log.Checkpoint(ctx, 8, strings.NewReader(alphabet)))
		wantAt(t, store, second(5), letters(5))

		add(t, log, "i")
		for range 3 {
			must(t, log.Checkpoint(ctx, 9, strings.NewReader(alphabet+" i")))
		}
		wantError(t, errorOf(exportAt(t, store, second(5))), durable.ErrAmbiguous)
		wantAt(t, store, second(2), letters(2))
		// The slow clock expires no chapter before its time.
		time.Sleep(time.Until(second(5).Time.Add(retention)))
		must(t, store.Sweep(ctx))
		wantAt(t, store, mark("2-5"), letters(5))
	})
}

func TestAnUndecidedWriteIsNotExported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, swaps := memory(), 0
		store, owner := chronicle(t, b)
		open(t, scenario.Intercepted{Backend: b, Around: func(method string, call func() error) error {
			if method == "Swap" {
				if swaps++; swaps == 2 {
					wantError(t, errorOf(owner.Append(t.Context(), []byte("late"))), durable.ErrSealed)
					wantError(t, errorOf(exportAt(t, store, second(10))), durable.ErrUndecided)
					wantAt(t, store, second(8), alphabet)
				}
			}
			return call()
		}}, 3)
		wantAt(t, store, second(10), alphabet)
	})
}

// Before each call of a restore, the owner appends or a sweep runs.
func TestRestoreAtWithAnEventAtEveryStep(t *testing.T) {
	for step, more := int32(1), true; more; step++ {
		synctest.Test(t, func(t *testing.T) {
			ctx, b, acknowledged := t.Context(), memory(), false
			store, owner := chronicle(t, b)
			restoring, reached := interrupted(b, step, func() {
				acknowledged = errorOf(owner.Append(ctx, []byte("i"))) == nil
				must(t, store.Sweep(ctx))
			})
			info, err := restoring.RestoreAt(ctx, "k", scenario.Lease(t, 3), second(3))
			must(t, err)
			more = reached()
			if got, err := exportAt(t, store, mark(info.Undo)); err != nil || got != alphabet+" i" && (acknowledged || got != alphabet) {
				t.Errorf("step %d: undoing gives %q, %v", step, got, err)
			}
			wantRecords(t, b, 4, "a", "b", "c")
		})
	}
}

// A checkpoint, a restore or a sweep stops at each disk operation, and then the power fails.
func TestPowerLossKeepsTheHistory(t *testing.T) {
	if testing.Short() {
		t.Skip("takes a second or more")
	}
	for name, operation := range map[string]func(*testing.T, *durable.Store) error{
		"checkpoint": func(t *testing.T, s *durable.Store) error {
			log, err := s.Open(t.Context(), "k", scenario.Lease(t, 3), newOptions())
			if err != nil {
				return err
			}
			return log.Checkpoint(t.Context(), 8, strings.NewReader(alphabet))
		},
		"restore": func(t *testing.T, s *durable.Store) error {
			return errorOf(s.RestoreAt(t.Context(), "k", scenario.Lease(t, 3), second(5)))
		},
		"sweep": func(t *testing.T, s *durable.Store) error { return s.Sweep(t.Context()) },
	} {
		for step, more := int32(1), true; more; step++ {
			synctest.Test(t, func(t *testing.T) {
				disk := durable.NewMemDisk()
				store, _ := chronicle(t, disk.Mount(nil))
				time.Sleep(time.Until(second(4).Time.Add(retention)))
				var calls atomic.Int32
				err := operation(t, durable.New(disk.Mount(func() error {
					if calls.Add(1) >= step {
						return errFinal
					}
					return nil
				})))
				more = calls.Load() >= step
				changes := int32(0)
				disk.LosePower(func() bool { changes++; return step%2 == 0 && changes > 1 })
				must(t, errors.Join(store.Sweep(t.Context()), store.Verify(t.Context(), nil)))
				_, state := open(t, disk.Mount(nil), 4)
				if got := strings.Join(*state, " "); got != alphabet && got != letters(5) || (name == "restore" && err == nil) && got == alphabet {
					t.Errorf("the key has %q after error %v", got, err)
				}
				for n := 4; n <= 8; n++ {
					wantAt(t, store, second(float64(n)), letters(n))
				}
				if t.Failed() {
					t.Fatalf("%s, step %d", name, step)
				}
			})
		}
	}
}
