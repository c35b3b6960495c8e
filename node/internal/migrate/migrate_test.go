package migrate

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"example.com/tenure/fsm"
	"example.com/tenure/internal/released"
	"example.com/tenure/node/internal/storage"
)

const boltNode, walNode = "n1", "n3"

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// original returns a function that makes fresh copies of a node's directory of format 1.
func original(t *testing.T) func(node string) directory {
	root := released.Extract(t, "68f3dd0")
	return func(node string) directory {
		dir := filepath.Join(t.TempDir(), "a[1")
		check(t, os.CopyFS(dir, os.DirFS(filepath.Join(root, node))))
		return directory(dir)
	}
}

// hashFiles hashes the names and the content of all data files below dir.
func hashFiles(t *testing.T, dir string) string {
	sum := sha256.New()
	check(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, file fs.DirEntry, err error) error {
		if err != nil || file.IsDir() || name == "lock" {
			return err
		}
		b, err := os.ReadFile(filepath.Join(dir, name))
		sum.Write(append(b, name...))
		return err
	}))
	return string(sum.Sum(nil))
}

// hashData opens a storage and hashes its stable values, entries and snapshots.
func hashData(t *testing.T, data storage.Storage) string {
	t.Helper()
	stores, err := data.Open()
	check(t, err)
	defer stores.Close()
	sum := sha256.New()
	values, err := stores.Stable.Get([]byte(valuesKey))
	check(t, err)
	sum.Write(values)
	var entry raft.Log
	for index, _ := stores.Log.FirstIndex(); stores.Log.GetLog(index, &entry) == nil; index++ {
		sum.Write(entry.Extensions) // the entry's checksum
	}
	snapshots, err := stores.Snapshots.List()
	check(t, err)
	for _, meta := range snapshots {
		_, content, err := stores.Snapshots.Open(meta.ID)
		check(t, err)
		_, err = io.Copy(sum, content)
		check(t, errors.Join(err, content.Close()))
	}
	return string(sum.Sum(nil))
}

func TestInterruptedAtEveryStep(t *testing.T) {
	if testing.Short() {
		t.Skip("migrates ten directories")
	}
	fresh := original(t)
	source := fresh(walNode)
	wantFiles := hashFiles(t, string(source))
	inMemory, err := ForBackup(source)
	check(t, err)
	wantData := hashData(t, inMemory)
	if hashFiles(t, string(source)) != wantFiles {
		t.Error("ForBackup changed the directory")
	}
	for done := 1; ; done++ {
		d := fresh(walNode)
		halfStaged := func() error { return os.MkdirAll(d.path(storage.StagingName, "snapshots", "1-1-1"), 0o700) }
		steps := append([]func() error{halfStaged}, d.remainingSteps()...)
		steps = steps[:len(steps)-1] // replaced by its single renames
		for _, name := range []string{"FORMAT", "log", "snapshots", "votes.db"} {
			steps = append(steps, func() error { return os.Rename(d.path(storage.StagingName, name), d.path(name)) })
		}
		for _, step := range steps[:done] {
			check(t, step())
		}
		if !d.has(boltName) && !d.has("raft.db.new", "DO-NOT-REMOVE") {
			t.Errorf("after %d steps the old release would start a new cluster", done)
		}
		if hashData(t, d) != wantData {
			t.Errorf("resumed after %d steps: the data differs", done)
		}
		if hashFiles(t, d.path(originalName)) != wantFiles {
			t.Errorf("resumed after %d steps: the original was not kept", done)
		}
		if done == len(steps) {
			return
		}
	}
}

func TestDamageIsRefusedAndNothingChanges(t *testing.T) {
	flip := func(at int) func([]byte) []byte { return func(b []byte) []byte { b[at] ^= 1; return b } }
	halve := func(b []byte) []byte { return b[:len(b)/4] }
	replace := func(old string) func([]byte) []byte {
		return func(b []byte) []byte { return bytes.ReplaceAll(b, []byte(old), []byte(strings.ToUpper(old))) }
	}
	fresh := original(t)
	for name, c := range map[string]struct {
		node, files string
		change      func([]byte) []byte
	}{
		"meta page":         {boltNode, "raft.db", flip(40)},
		"truncated bolt":    {boltNode, "raft.db", halve},
		"bolt entry":        {boltNode, "raft.db", replace("log/renewed")},
		"vote":              {boltNode, "raft.db", replace("LastVoteTerm")},
		"snapshot":          {boltNode, "snapshots/*/state.bin", replace("renewed")},
		"snapshot header":   {walNode, "snapshots/*/state.bin", flip(20)},
		"segment list":      {walNode, "wal/segments.json", flip(30)},
		"truncated segment": {walNode, "wal/*.wal", halve},
		"last segment":      {walNode, "wal/*.wal", replace("log/taken-over")},
	} {
		d := fresh(c.node)
		files, _ := fs.Glob(os.DirFS(string(d)), c.files)
		for _, file := range files {
			b, err := os.ReadFile(d.path(file))
			check(t, errors.Join(err, os.WriteFile(d.path(file), c.change(b), 0o600)))
		}
		before := hashFiles(t, string(d))
		if _, err := d.Open(); err == nil || strings.Contains(err.Error(), "empty") {
			t.Errorf("%s: Open = %v", name, err)
		}
		if hashFiles(t, string(d)) != before {
			t.Errorf("%s: the directory changed", name)
		}
	}
}

// Bolt itself would return a shorter log for a page whose element count is too low.
func TestBoltPageCannotHideEntries(t *testing.T) {
	b, err := os.ReadFile(original(t)(boltNode).path(boltName))
	check(t, err)
	_, want, err := storage.ScanBolt(b)
	check(t, err)
	for count := 10; count < len(b); count += 4096 {
		b[count]--
		if _, got, err := storage.ScanBolt(b); err == nil && len(got) != len(want) {
			t.Errorf("byte %d: %d entries, want %d", count, len(got), len(want))
		}
		b[count]++
	}
}

func TestDirectoryInUseIsNotMigrated(t *testing.T) {
	d := original(t)(boltNode)
	lock, err := storage.Lock(string(d))
	check(t, err)
	defer lock.Close()
	if _, err := d.Open(); !strings.Contains(fmt.Sprint(err), "in use") || !d.isFormat1() {
		t.Errorf("Open = %v", err)
	}
}

func TestFormatRisesWithTheFirstNewerEntry(t *testing.T) {
	d := directory(t.TempDir())
	for i, c := range []struct {
		version uint8
		want    string
	}{{fsm.FirstVersion, "format 2"}, {fsm.NewestVersion(), "format 3"}, {fsm.FirstVersion, "format 3"}} {
		stores, err := d.Open()
		check(t, err)
		data, err := fsm.AppendVersion(nil, c.version, nil)
		check(t, errors.Join(err, stores.Log.StoreLog(&raft.Log{Index: uint64(i + 1), Term: 1, Data: data}), stores.Close()))
		if got, _ := os.ReadFile(d.path("FORMAT")); !strings.Contains(string(got), c.want) {
			t.Errorf("after entry %d FORMAT is %q, want %s", i+1, got, c.want)
		}
	}
}
