package durable_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

const (
	timedVersion      = 4
	compressedVersion = 5
)

func compressing(t *testing.T, b durable.Backend) durable.Backend {
	must(t, durable.New(b).SetCompression(t.Context(), nil, "", true))
	return b
}

func headVersion(t *testing.T, b durable.Backend) byte {
	head, _, err := b.Head(t.Context(), scenario.ID("k"))
	must(t, err)
	return head[7]
}

func hasCompressedObjects(t *testing.T, b durable.Backend) bool {
	for path, data := range dump(t, b) {
		if !strings.HasSuffix(path, "/head") && data[7] == compressedVersion {
			return true
		}
	}
	return false
}

// verses returns n records that differ only in their ends.
func verses(n int) (records []string) {
	for i := range n {
		records = append(records, fmt.Sprint(strings.Repeat("tra-la-la,", 100), i))
	}
	return records
}

// sing appends four verses in a new tenure, and checkpoints after the second and the fourth.
func sing(t *testing.T, b durable.Backend, epoch uint64) {
	log, state := open(t, b, epoch)
	for i, verse := range verses(4) {
		time.Sleep(time.Second)
		add(t, log, verse)
		if i%2 == 1 {
			must(t, log.Checkpoint(t.Context(), uint64(len(*state)), state.Snapshot()))
		}
	}
}

// The golden file has a store with compression in which epoch 1 has sung.
func TestCompressedHistoryFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, _ := loadDump(t, "testdata/history5.golden")
		store := durable.New(b)
		must(t, store.Verify(t.Context(), nil))
		for n := range 5 {
			wantAt(t, store, second(float64(n)), strings.Join(verses(n), " "))
		}
		if settings, err := store.Settings(t.Context()); err != nil || !settings.Compression || !hasCompressedObjects(t, b) {
			t.Errorf("got %+v, %v", settings, err)
		}
	})
}

func TestCompressionContinuesAHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b := t.Context(), retaining(t, memory())
		store := durable.New(b)
		var growth []int64
		var total int64
		for epoch, on := range []bool{false, true, false} {
			must(t, store.SetCompression(ctx, nil, "", on))
			sing(t, b, uint64(epoch+1))
			info, err := store.Stat(ctx, "k")
			must(t, err)
			growth = append(growth, info.HistoryBytes-total)
			total = info.HistoryBytes
			if want := byte(min(timedVersion+epoch, compressedVersion)); headVersion(t, b) != want {
				t.Errorf("epoch %d has a head of version %d, want %d", epoch+1, headVersion(t, b), want)
			}
		}
		if growth[1] > growth[0]/4 || growth[2] < growth[0] {
			t.Errorf("the history grew by %v bytes", growth)
		}
		for n := range 5 {
			wantAt(t, store, second(float64(n)), strings.Join(verses(n), " "))
		}
		must(t, errors.Join(store.Sweep(ctx), store.Verify(ctx, nil)))
		wantMetrics(t, store, fmt.Sprint("tenure_store_history_bytes ", total))

		// The restored log continues a history with compressed chapters. A copy has none.
		must(t, errorOf(store.RestoreAt(ctx, "k", scenario.Lease(t, 4), second(7))))
		backup := memory()
		must(t, store.CopyTo(ctx, durable.New(backup), nil))
		if headVersion(t, b) != compressedVersion || headVersion(t, backup) != timedVersion {
			t.Errorf("the head has version %d, and its copy %d", headVersion(t, b), headVersion(t, backup))
		}
	})
}

// Version 0.4.0 leaves a key alone only because of its head.
func TestTheHeadPrecedesCompressedObjects(t *testing.T) {
	for name, archive := range map[string]func(*testing.T, *durable.Store) error{
		"checkpoint": func(t *testing.T, s *durable.Store) error {
			log, err := s.Open(t.Context(), "k", scenario.Lease(t, 2), newOptions())
			if err != nil {
				return err
			}
			return log.Checkpoint(t.Context(), 4, strings.NewReader("new"))
		},
		"restore": func(t *testing.T, s *durable.Store) error {
			return errorOf(s.RestoreAt(t.Context(), "k", scenario.Lease(t, 2), second(1)))
		},
	} {
		for step, more := int32(1), true; more; step++ {
			synctest.Test(t, func(t *testing.T) {
				b := retaining(t, memory())
				sing(t, b, 1)
				store, crashed := crashAt(compressing(t, b), step)
				_ = archive(t, store)
				more = crashed()
				if found := hasCompressedObjects(t, b); found && headVersion(t, b) != compressedVersion || !found && !more {
					t.Errorf("%s, step %d: the head has version %d; compressed objects: %v", name, step, headVersion(t, b), found)
				}
			})
		}
	}
}

func TestCompressionNeedsEveryReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		want := func(store *durable.Store, on bool) {
			t.Helper()
			if settings, err := store.Settings(ctx); err != nil || settings.Compression != on {
				t.Errorf("got %+v, %v", settings, err)
			}
		}
		cluster, store := newSite(t), durable.New(memory())
		cluster.lease("notes/m/new?addr=a&v=4")
		old := cluster.lease("notes/m/old?addr=a&v=3")
		must(t, store.Bind(ctx, cluster, "notes"))
		wantText(t, store.SetCompression(ctx, cluster, "notes", true), "0.4.0 or earlier")
		want(store, false)
		must(t, old.Release(ctx))
		must(t, store.SetCompression(ctx, cluster, "notes", true))
		must(t, store.SetRetention(ctx, cluster, "notes", time.Hour))

		backup := durable.New(memory())
		must(t, store.CopyTo(ctx, backup, nil))
		must(t, backup.Adopt(ctx, newSite(t), "notes"))
		want(backup, true)

		fresh, used, declined := durable.New(memory()), durable.New(memory()), durable.New(memory())
		write(t, used, "k", scenario.Lease(t, 1))
		must(t, declined.SetCompression(ctx, nil, "", false))
		for _, store := range []*durable.Store{fresh, used, declined} {
			must(t, store.Bind(ctx, newSite(t), "notes"))
			want(store, store == fresh)
		}
	})
}
