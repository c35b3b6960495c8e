package integration

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/durabletest"
	"example.com/tenure/durable/internal/scenario"
	"example.com/tenure/internal/longtest"
)

func retaining(t *testing.T, b durable.Backend) durable.Backend {
	must(t, durable.New(b).SetRetention(t.Context(), nil, "", time.Hour))
	return b
}

func TestBackendsWithARetention(t *testing.T) {
	longtest.Require(t)
	for _, backend := range backends {
		t.Run(backend.name, func(t *testing.T) {
			t.Parallel()
			durabletest.Run(t, retaining(t, backend.open(t)))
		})
	}
}

func TestHistoryOnEveryBackend(t *testing.T) {
	for _, backend := range backends {
		t.Run(backend.name, func(t *testing.T) {
			t.Parallel()
			ctx, b := t.Context(), retaining(t, backend.open(t))
			store, states := durable.New(b), make(map[time.Time]string)
			must(t, store.SetCompression(ctx, nil, "", true))
			must(t, store.SetKeepDeleted(ctx, nil, "", time.Hour))
			var state scenario.State
			log, err := store.Open(ctx, "k", scenario.Lease(t, 1), state.Options())
			must(t, err)
			for n := range 12 {
				seq, err := log.Append(ctx, fmt.Append(nil, n))
				must(t, err)
				states[time.Now()] = strings.Join(state, " ")
				if n%5 == 4 {
					must(t, log.Checkpoint(ctx, seq, state.Snapshot()))
				}
			}
			wantAt := func(at durable.Point, want string) {
				t.Helper()
				var got scenario.State
				if _, err := store.ExportAt(ctx, "k", at, got.Options()); err != nil || strings.Join(got, " ") != want {
					t.Errorf("at %v: got %q, %v, want %q", at, got, err, want)
				}
			}
			historyBytes := func() (n int64) {
				for id, err := range b.IDs(ctx) {
					must(t, err)
					for name, err := range b.List(ctx, id) {
						must(t, err)
						if strings.HasPrefix(name, "past-") {
							data, err := b.Get(ctx, id, name)
							must(t, err)
							n += int64(len(data))
						}
					}
				}
				return n
			}

			info, err := store.RestoreAt(ctx, "k", scenario.Lease(t, 2), durable.Point{Bookmark: "1-3"})
			must(t, err)
			wantAt(durable.Point{Time: time.Now()}, "0 1 2")
			must(t, store.Sweep(ctx))
			must(t, store.Verify(ctx, nil))
			if stat, err := store.Stat(ctx, "k"); err != nil || stat.HistoryBytes != historyBytes() {
				t.Errorf("got %+v, %v, want a history of %d bytes", stat, err, historyBytes())
			}
			for at, want := range states {
				wantAt(durable.Point{Time: at}, want)
			}
			_, err = store.RestoreAt(ctx, "k", scenario.Lease(t, 3), durable.Point{Bookmark: info.Undo})
			must(t, err)

			must(t, store.SetRetention(ctx, nil, "", time.Nanosecond))
			must(t, store.Sweep(ctx))
			if historyBytes() > 0 {
				t.Errorf("%d bytes outlived the retention", historyBytes())
			}
			wantAt(durable.Point{Time: time.Now()}, strings.Join(state, " "))

			_, err = store.Restore(ctx, "k", scenario.Lease(t, 4), store, 0)
			must(t, err)
			before := historyBytes()
			must(t, store.Erase(ctx, "k", scenario.Lease(t, 5)))
			if before == 0 || historyBytes() > 0 {
				t.Errorf("Erase left %d of %d bytes", historyBytes(), before)
			}

			must(t, store.Sweep(ctx))
			_, err = store.Undelete(ctx, "k", scenario.Lease(t, 6), store, 0)
			must(t, err)
			wantAt(durable.Point{Time: time.Now()}, strings.Join(state, " "))
			if purged, err := store.Purge(ctx, "k"); purged != 1 || err != nil {
				t.Errorf("purged %d copies, %v", purged, err)
			}
		})
	}
}
