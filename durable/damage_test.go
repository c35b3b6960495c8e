package durable_test

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

// goldenDir unpacks a store in format 1. Key "k" has a snapshot of "a", a run with
// "b" from epoch 1, and a tail with "c" and "d" from epoch 2.
func goldenDir(t *testing.T) (b durable.Backend, keyDir string) {
	data, err := os.ReadFile("testdata/format1.golden")
	must(t, err)
	var files map[string][]byte
	must(t, json.Unmarshal(data, &files))
	root, id := t.TempDir(), scenario.ID("k")
	for name, content := range files {
		path := filepath.Join(root, name)
		must(t, os.MkdirAll(filepath.Dir(path), 0o700))
		must(t, os.WriteFile(path, content, 0o600))
	}
	return durable.Dir(root), filepath.Join(root, id[:2], id)
}

func TestFormat1Opens(t *testing.T) {
	b, _ := goldenDir(t)
	wantRecords(t, b, 3, "a", "b", "c", "d")
}

func TestDamageIsReportedAndRepairable(t *testing.T) {
	for _, pattern := range []string{"head", "head/head-*", "head/data-*", "snap-1-1-0", "log-1-1", "log-2-2"} {
		t.Run(pattern, func(t *testing.T) {
			b, dir := goldenDir(t)
			paths, err := filepath.Glob(filepath.Join(dir, pattern))
			must(t, err)
			path, saved, epoch := paths[0], filepath.Join(t.TempDir(), "saved"), uint64(3)
			wantDamaged := func() {
				t.Helper()
				wantError(t, errorOf(tryOpen(t, b, epoch, newOptions())), durable.ErrDamaged)
				_ = durable.New(b).Sweep(t.Context()) // may fail, but must delete nothing
				epoch++
			}
			must(t, os.Rename(path, saved))
			wantDamaged()
			if data, _ := os.ReadFile(saved); len(data) > 0 {
				misplaced, err := os.ReadFile(filepath.Join(dir, "log-2-3"))
				must(t, err)
				flipped := bytes.Clone(data)
				flipped[len(data)-5] ^= 1
				for _, bad := range [][]byte{nil, data[:len(data)-1], flipped, misplaced} {
					must(t, os.WriteFile(path, bad, 0o600))
					wantDamaged()
				}
			}
			must(t, os.Rename(saved, path))
			wantRecords(t, b, epoch, "a", "b", "c", "d")
		})
	}
}

func TestUnknownFormatChangesNothing(t *testing.T) {
	b, _ := goldenDir(t)
	ctx, id, store := t.Context(), scenario.ID("k"), durable.New(b)
	_, version, err := b.Head(ctx, id)
	must(t, err)
	version, err = b.Swap(ctx, id, version, durable.FutureHead(id))
	must(t, err)
	before := scenario.Objects(t, b, "k")
	wantError(t, errorOf(tryOpen(t, b, 3, newOptions())), durable.ErrUnknownFormat)
	wantError(t, store.Erase(ctx, "k", scenario.Lease(t, 3)), durable.ErrUnknownFormat)
	must(t, store.Sweep(ctx))
	if _, after, _ := b.Head(ctx, id); after != version || !slices.Equal(scenario.Objects(t, b, "k"), before) {
		t.Error("the store changed")
	}
}

func TestSweepDeletesOnlyLeftovers(t *testing.T) {
	b, dir := goldenDir(t)
	write := func(names ...string) {
		for _, name := range names {
			must(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
		}
	}
	write("notes.txt", "log-2-4.TMP", "snap-2-1-0", "log-3-0")
	want := scenario.Objects(t, b, "k")
	write("log-1-0", "log-1-2", "log-1-1.TMP", "snap-1-2-0")
	must(t, durable.New(b).Sweep(t.Context()))
	if got := scenario.Objects(t, b, "k"); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
