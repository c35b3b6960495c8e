package owners

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/internal/released"
)

// The file of a release names a lock of another boot. The test moves it under a lock of this one.
func TestReleasedFileKeepsItsOwnersAndMargin(t *testing.T) {
	const cartMargin = 200 * time.Millisecond
	for _, release := range released.Since("0.8.0") {
		raw, err := os.ReadFile(filepath.Join(released.Extract(t, release, "cart"), "cart", "node", fileName))
		if err != nil {
			t.Fatal(err)
		}
		dir := t.TempDir()
		startWriter(t, dir, "r1/replaced")()
		path := filepath.Join(dir, fileName)
		here, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		var recorded, current map[string]json.RawMessage
		if json.Unmarshal(raw, &recorded) != nil || json.Unmarshal(here, &current) != nil {
			t.Fatalf("invalid JSON in %q or %q", raw, here)
		}
		for _, field := range []string{"boot", "device", "inode"} {
			recorded[field] = current[field]
		}
		moved, _ := json.Marshal(recorded) // it has just been parsed
		if err := os.WriteFile(path, moved, 0o600); err != nil {
			t.Fatal(err)
		}

		f := mustOpen(t, dir)
		if dead, _ := json.Marshal(f.Dead()); string(dead) != string(recorded["owners"]) {
			t.Errorf("the dead owners are %s, and %s recorded %s", dead, release, recorded["owners"])
		}
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			f.AwaitMargin(t.Context())
			if waited := time.Since(began); waited != cartMargin {
				t.Errorf("the margin of %s is %v, want %v", release, waited, cartMargin)
			}
		})
	}
}
