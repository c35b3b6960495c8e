package storage

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"example.com/tenure/fsm"
	"example.com/tenure/internal/osfile"
)

// Release 68f3dd0 initializes a directory only if it can remove raft.db.new.
// Release 5a35312 refuses one that has a raft.db.
func TestFormat1ReleaseIsBlocked(t *testing.T) {
	open := func(s Storage) error {
		stores, err := s.Open()
		if err != nil {
			return err
		}
		return stores.Close()
	}
	for name, prepare := range map[string]func(dir string) error{
		"new":      func(dir string) error { return open(Disk(dir)) },
		"restored": func(dir string) error { return Fill(dir, open) },
		"from 5a35312": func(dir string) error {
			return errors.Join(open(Disk(dir)), os.RemoveAll(filepath.Join(dir, blockerName)), open(Disk(dir)))
		},
		"first start of 68f3dd0 interrupted": func(dir string) error {
			return errors.Join(os.WriteFile(filepath.Join(dir, blockerName), nil, 0o600), open(Disk(dir)))
		},
	} {
		dir := quickDir(t)
		if err := prepare(dir); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if err := os.Remove(filepath.Join(dir, "raft.db.new")); err == nil || os.IsNotExist(err) {
			t.Errorf("%s: removing raft.db.new: %v", name, err)
		}
		if _, err := os.Lstat(filepath.Join(dir, "raft.db")); err == nil {
			t.Errorf("%s: raft.db exists", name)
		}
	}
}

func TestNewerEntryIsNotDamage(t *testing.T) {
	g := newGuarded(t, Memory())
	defer g.Close()
	fill(t, g.ForNode(), 30)
	g.cfg.CheckEntry = func([]byte) error { return fsm.ErrUnknown }
	if err := g.Check(); !errors.Is(err, fsm.ErrUnknown) || strings.Contains(err.Error(), "empty") {
		t.Errorf("Check = %v", err)
	}
}

func TestOversizedFileIsDamage(t *testing.T) {
	for _, name := range []string{formatName, votesName, segmentPath(logName, 1)} {
		dir := quickDir(t)
		stores, err := Disk(dir).Open()
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(stores.Close(), os.Truncate(filepath.Join(dir, name), maxFileBytes+1)); err != nil {
			t.Fatal(err)
		}
		if _, err := Disk(dir).Open(); !errors.Is(err, osfile.ErrDamaged) || !strings.Contains(err.Error(), "limit of 1024 MiB") {
			t.Errorf("%s: %v", name, err)
		}
	}
}
