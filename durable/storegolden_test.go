package durable_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

// The golden file has the metadata objects of a store "live" and of its unfinished copy.
func TestMetadataOpens(t *testing.T) {
	data, err := os.ReadFile("testdata/storemetadata1.golden")
	must(t, err)
	var files map[string][]byte
	must(t, json.Unmarshal(data, &files))
	root := t.TempDir()
	for name, content := range files {
		path := filepath.Join(root, name)
		must(t, os.MkdirAll(filepath.Dir(path), 0o700))
		must(t, os.WriteFile(path, content, 0o600))
	}
	b := durable.Dir(filepath.Join(root, "live"))
	store, live, copied := durable.New(b), identity(t, b), identity(t, durable.Dir(filepath.Join(root, "copy")))
	if len(live.ID) != 26 || live != (durable.Identity{ID: live.ID, Fleet: "notes"}) ||
		copied != (durable.Identity{ID: copied.ID, Fleet: "notes", Copy: true, Source: live.ID, Unfinished: true}) {
		t.Errorf("got %+v and %+v", live, copied)
	}
	if swept, err := store.LastSweep(t.Context()); err != nil || !swept.Equal(time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)) {
		t.Errorf("last sweep: %v, %v", swept, err)
	}
	wantKeys(t, store, "k")
	wantExport(t, store, "k", "a")
	wantText(t, errorOf(store.Open(t.Context(), "k", scenario.Lease(t, 1<<52), newOptions())), `"notes/t/k"`)
}
