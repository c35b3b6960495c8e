package durable_test

import (
	"context"
	"iter"
	"strings"
	"testing"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

func newOptions() durable.Options { return new(scenario.State).Options() }

func TestRefusedOpenWritesNothing(t *testing.T) {
	b := memory()
	store, lease := durable.New(b), scenario.Lease(t, 1)
	existing := durable.Options{Apply: newOptions().Apply}
	wantError(t, errorOf(store.Open(t.Context(), "k", lease, existing)), durable.ErrNotFound)
	wantError(t, errorOf(store.Open(t.Context(), "k", lease, durable.Options{Create: true})), tenure.ErrInvalid)
	wantError(t, errorOf(store.Open(t.Context(), "", lease, newOptions())), tenure.ErrInvalid)
	wantError(t, errorOf(store.Open(t.Context(), "k", nil, newOptions())), tenure.ErrInvalid)
	wantError(t, errorOf(tryOpen(t, durable.Dir(""), 1, newOptions())), tenure.ErrInvalid)
	must(t, lease.Release(t.Context()))
	wantError(t, errorOf(store.Open(t.Context(), "k", lease, newOptions())), tenure.ErrFenced)
	wantError(t, store.Erase(t.Context(), "k", lease), tenure.ErrFenced)
	for id := range b.IDs(t.Context()) {
		t.Errorf("%s was written", id)
	}

	log, state := open(t, b, 5)
	must(t, log.Checkpoint(t.Context(), 0, state.Snapshot()))
	wantError(t, errorOf(tryOpen(t, b, 4, newOptions())), durable.ErrSealed)
	wantError(t, errorOf(tryOpen(t, b, 5, newOptions())), durable.ErrSealed)
	wantError(t, errorOf(tryOpen(t, b, 6, existing)), tenure.ErrInvalid)
	must(t, log.Check(t.Context()))
}

func TestOldOwnerAppendsAtEveryStepOfATakeover(t *testing.T) {
	b := memory()
	old, acknowledged := open(t, b, 1)
	_, got := open(t, scenario.Intercepted{Backend: b, Around: func(method string, call func() error) error {
		if method != "Get" { // those run concurrently
			_, _ = old.Append(t.Context(), []byte("x"))
		}
		return call()
	}}, 2)
	if len(*acknowledged) == 0 || len(*got) < len(*acknowledged) {
		t.Errorf("the successor read %d of %d acknowledged records", len(*got), len(*acknowledged))
	}
}

func TestEraseWithTheLeaseOfAnOpenLog(t *testing.T) {
	b := memory()
	log, _ := open(t, b, 1)
	add(t, log, "a")
	for range 2 {
		must(t, durable.New(b).Erase(t.Context(), "k", scenario.Lease(t, 1)))
	}
	wantError(t, errorOf(log.Append(t.Context(), []byte("late"))), durable.ErrSealed)
	if left := scenario.Objects(t, b, "k"); len(left) > 0 {
		t.Errorf("%v remain", left)
	}
	wantError(t, errorOf(tryOpen(t, b, 2, durable.Options{Apply: newOptions().Apply})), durable.ErrNotFound)
	wantRecords(t, b, 2)
}

func TestForget(t *testing.T) {
	for _, remedy := range []string{"erase", "drop", "drop and create"} {
		t.Run(remedy, func(t *testing.T) {
			ctx, b := t.Context(), memory()
			h, err := holder.New(holder.Config{Store: holdertest.NewStore(nil), Replica: "r"})
			must(t, err)
			defer h.Close(ctx)
			var lease *holder.Lease
			next := func() *holder.Lease {
				if lease != nil {
					must(t, lease.Release(ctx))
				}
				lease, err = h.Acquire(ctx, "k")
				must(t, err)
				return lease
			}
			opened := false
			store := durable.New(scenario.Intercepted{Backend: b, Around: func(method string, call func() error) error {
				if method == "Put" && opened && errorOf(lease.Forget(ctx)) != nil {
					t.Error("Forget failed")
				}
				return call()
			}})
			var state scenario.State
			options := state.Options()
			log, err := store.Open(ctx, "k", next(), newOptions())
			must(t, err)
			opened = true
			wantError(t, errorOf(log.Append(ctx, []byte("forgotten during the write"))), tenure.ErrFenced)
			opened = false
			wantError(t, errorOf(store.Open(ctx, "k", next(), options)), durable.ErrForgotten)
			if len(scenario.Objects(t, b, "k")) != 1 {
				t.Error("the refused Open deleted data")
			}
			switch remedy {
			case "erase":
				must(t, store.Erase(ctx, "k", lease))
			case "drop":
				wantError(t, errorOf(store.Open(ctx, "k", lease, durable.Options{Apply: options.Apply, DropForgotten: true})), durable.ErrNotFound)
			default:
				options.DropForgotten = true
			}
			must(t, errorOf(store.Open(ctx, "k", next(), options)))
			if left := scenario.Objects(t, b, "k"); len(state)+len(left) > 0 {
				t.Errorf("records %q and objects %q remain", state, left)
			}
		})
	}
}

func TestRunLimit(t *testing.T) {
	b := memory()
	want := durable.WriteRuns(t, b, "k", 999)
	open(t, b, 1000) // a tenure without appends adds no run
	log, _ := open(t, b, 1001)
	add(t, log, "last")
	log, _ = open(t, b, 1002)
	wantError(t, errorOf(log.Append(t.Context(), nil)), durable.ErrCheckpointRequired)
	must(t, log.Checkpoint(t.Context(), 1, strings.NewReader(want[0])))
	add(t, log, "manual")
	log, err := tryOpen(t, b, 1003, withSnapshots(new(scenario.State)))
	must(t, err)
	add(t, log, "automatic")
	wantRecords(t, b, 1004, append(want, "last", "manual", "automatic")...)
}

// unconditional ignores the condition of either creations or replacements.
type unconditional struct {
	durable.Backend
	creations bool
}

func (u unconditional) Swap(ctx context.Context, id, old string, data []byte) (string, error) {
	if (old == "") == u.creations {
		_, old, _ = u.Head(ctx, id)
	}
	return u.Backend.Swap(ctx, id, old, data)
}

type staleListing struct{ durable.Backend }

func (staleListing) List(context.Context, string) iter.Seq2[string, error] {
	return func(func(string, error) bool) {}
}

func TestProbeRefusesUnsafeBackends(t *testing.T) {
	for b, want := range map[durable.Backend]string{
		unconditional{memory(), true}:  "ignores conditional writes",
		unconditional{memory(), false}: "ignores conditional writes",
		staleListing{memory()}:         "missing from the listing",
	} {
		if err := durable.Probe(t.Context(), b); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestStaleListingLosesNothing(t *testing.T) {
	b := staleListing{memory()}
	log, _ := open(t, b, 1)
	add(t, log, "a", "b")
	wantRecords(t, b, 2, "a", "b")
}
