package fleet

import (
	"context"
	"io/fs"
	"path/filepath"
	"time"

	"example.com/tenure/jepsen-lite/nemesis"
)

const (
	maxListed = 500                  // entries of the shared directory
	stepTime  = 2 * time.Millisecond // for a pause to take effect, and between two pauses
)

// A listing has the files below a directory, and whether each is empty.
type listing map[string]bool

func listFiles(dir string) listing {
	files, entries := make(listing), 0
	_ = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if entries++; entries > maxListed {
			return fs.SkipAll
		}
		if err == nil && !entry.IsDir() {
			if info, err := entry.Info(); err == nil {
				files[path] = info.Size() == 0
			}
		}
		return nil // files come and go
	})
	return files
}

// midWrite reports whether a file is new or was truncated, as during a write.
func (idle listing) midWrite(now listing) bool {
	for path, empty := range now {
		if wasEmpty, existed := idle[path]; !existed || empty && !wasEmpty {
			return true
		}
	}
	return false
}

// pause pauses a replica. The time between a gate check and its write can be a small
// part of a request. So if idle has files, pause resumes and retries for up to a quarter
// of the TTL, until the shared directory shows an unfinished write.
func (m *aimer) pause(ctx context.Context, r Replica, idle listing) error {
	for end := time.Now().Add(m.ttl / 4); ; nemesis.Sleep(ctx, stepTime) {
		if err := m.cfg.Adapter.Pause(ctx, r); err != nil || len(idle) == 0 || time.Now().After(end) {
			return err
		}
		if !nemesis.Sleep(ctx, stepTime) {
			return nil
		}
		if seen := idle.midWrite(listFiles(r.Shared)); seen && idle.midWrite(listFiles(r.Shared)) {
			return nil // the second listing excludes a write that was just finishing
		}
		if err := m.cfg.Adapter.Resume(ctx, r); err != nil {
			return err
		}
	}
}
