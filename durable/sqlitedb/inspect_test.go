package sqlitedb

import (
	"maps"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// The files have user_version 0 and three recorded migrations. A job "remind" is due at each
// second from 1 to 40, one with an overflow page at 1 ms, and one in the year 9999.
func TestInspect(t *testing.T) {
	for _, name := range []string{"jobs.db", "jobs-utf16.db"} {
		got, err := inspect(filepath.Join("testdata", name), time.Unix(30, 0))
		if err != nil || got.Migrations != 3 || !maps.Equal(got.DueJobs, map[string]int{"remind": 30, "löschen": 1}) {
			t.Errorf("%s: got %+v, %v", name, got, err)
		}
	}
}

func FuzzInspect(f *testing.F) {
	seed, err := os.ReadFile("testdata/jobs.db")
	if err != nil {
		f.Fatal(err)
	}
	f.Add(seed)
	f.Fuzz(func(t *testing.T, data []byte) {
		path := filepath.Join(t.TempDir(), "db")
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := inspect(path, time.Unix(30, 0)); err == nil && len(got.DueJobs) > len(data) {
			t.Errorf("found %d jobs", len(got.DueJobs))
		}
	})
}
