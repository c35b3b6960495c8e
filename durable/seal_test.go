package durable_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
	"example.com/tenure/internal/journal"
)

// amend exports key "k", and returns a store in which it has one more record.
func amend(t *testing.T, store *durable.Store) *durable.Store {
	var state scenario.State
	_, err := store.Export(t.Context(), "k", state.Options())
	must(t, err)
	staged := durable.New(memory())
	add(t, write(t, staged, "k", scenario.Lease(t, 1)), append(state, "edit")...)
	return staged
}

func exported(t *testing.T, store *durable.Store) string {
	var state scenario.State
	_, err := store.Export(t.Context(), "k", state.Options())
	must(t, err)
	return strings.Join(state, " ")
}

// The former owner's gate stays open. Before each call of an edit, it appends and a sweep runs.
func TestAnEditKeepsEveryAcknowledgedWrite(t *testing.T) {
	for _, period := range []time.Duration{0, retention, durable.RetentionOff} {
		for step, more := int32(1), true; more; step++ {
			synctest.Test(t, func(t *testing.T) {
				ctx, b, acknowledged := t.Context(), memory(), false
				store := durable.New(b)
				if period != 0 {
					retaining(t, b)
				}
				owner := write(t, store, "k", scenario.Lease(t, 1), "a", "b")
				if period != 0 {
					must(t, store.SetRetention(ctx, nil, "", period))
				}
				editing, reached := interrupted(b, step, func() {
					acknowledged = errorOf(owner.Append(ctx, []byte("c"))) == nil
					must(t, store.Sweep(ctx))
				})
				sealed, err := editing.Seal(ctx, "k", scenario.Lease(t, 2))
				must(t, err)
				info, err := sealed.Restore(ctx, amend(t, editing))
				must(t, err)
				must(t, sealed.Close(ctx))
				more = reached()
				got := exported(t, store)
				if got != "a b c edit" && (acknowledged || got != "a b edit") || (info.Undo != "") != (period > 0) {
					t.Errorf("retention %v, step %d: got %q, with the undo %q", period, step, got, info.Undo)
				}
				must(t, store.Sweep(ctx))
				wantRecords(t, b, 3, strings.Fields(got)...)
			})
		}
	}
}

// The former owner is paused before it stores a segment, and resumes after the copy was taken.
func TestAPausedOwnerAcknowledgesNothingAfterSeal(t *testing.T) {
	for _, restores := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			ctx, b := t.Context(), retaining(t, memory())
			store, paused := durable.New(b), false
			owner, _ := open(t, scenario.Intercepted{Backend: b, Around: func(method string, call func() error) error {
				if paused && method == "Put" {
					time.Sleep(time.Second)
				}
				return call()
			}}, 1)
			add(t, owner, "a")
			paused = true
			appended := make(chan error)
			go func() { appended <- errorOf(owner.Append(ctx, []byte("late"))) }()
			synctest.Wait()
			sealed, err := store.Seal(ctx, "k", scenario.Lease(t, 2))
			must(t, err)
			staged, want := amend(t, store), "a"
			wantError(t, <-appended, durable.ErrSealed)
			if restores {
				must(t, errorOf(sealed.Restore(ctx, staged)))
				want = "a edit"
			}
			must(t, sealed.Close(ctx))
			got, err := exportAt(t, store, second(5)) // which is not undecided
			if err != nil || got != want && (restores || got != "a late") {
				t.Errorf("got %q, %v, want %q", got, err, want)
			}
		})
	}
}

func TestASealedKeyIsUnchangedAfterALostLease(t *testing.T) {
	ctx, b := t.Context(), retaining(t, memory())
	store, lease := durable.New(b), scenario.Lease(t, 2)
	wantError(t, errorOf(store.Seal(ctx, "k", lease)), durable.ErrNotFound)
	write(t, store, "k", scenario.Lease(t, 1), "a")
	sealed, err := store.Seal(ctx, "k", lease)
	must(t, err)
	must(t, lease.Release(ctx))
	wantError(t, errorOf(sealed.Restore(ctx, amend(t, store))), tenure.ErrFenced)
	must(t, sealed.Close(ctx))
	wantRecords(t, b, 3, "a")

	sealed, err = store.Seal(ctx, "k", scenario.Lease(t, 4)) // whose gate stays open
	must(t, err)
	staged := amend(t, store)
	write(t, store, "k", scenario.Lease(t, 5), "b")
	wantError(t, errorOf(sealed.Restore(ctx, staged)), durable.ErrSealed)
	wantRecords(t, b, 6, "a", "b")
}

func TestARunExpiresWithItsNewestEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, store := t.Context(), durable.New(retaining(t, memory()))
		j := journal.Of(store)
		wantEntries := func(want int) {
			t.Helper()
			must(t, store.Sweep(ctx))
			must(t, store.Verify(ctx, func(info durable.KeyInfo) { t.Errorf("the journal appears as %+v", info) }))
			if entries, err := j.List(ctx); err != nil || len(entries) != want {
				t.Errorf("got %v, %v, want %d entries", entries, err, want)
			}
		}
		must(t, j.Append(ctx, "1a", true, nil))
		must(t, j.Append(ctx, "2b", true, nil))
		time.Sleep(retention / 2)
		must(t, j.Append(ctx, "1a", false, nil))
		wantEntries(3)
		time.Sleep(retention)
		wantEntries(2)
		time.Sleep(time.Second)
		wantEntries(0)
	})
}

func TestASealedKeyIsRestoredToAPointThatHasJustExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b := t.Context(), memory()
		store, _ := chronicle(t, b)
		selected, err := store.PointAt(ctx, "k", second(3))
		must(t, err)
		time.Sleep(retention)
		wantError(t, errorOf(store.PointAt(ctx, "k", selected)), durable.ErrNoHistory)
		sealed, err := store.Seal(ctx, "k", scenario.Lease(t, 3))
		must(t, err)
		must(t, errorOf(sealed.RestoreAt(ctx, selected)))
		wantRecords(t, b, 4, "a", "b", "c")
	})
}
