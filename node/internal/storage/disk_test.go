package storage

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure"
)

// quickDir returns a folder in memory where the system has one: writes do not
// wait for a disk there.
func quickDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "storage")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// filled makes a data folder with what fill stores.
func filled(t *testing.T, last uint64) (dir string) {
	t.Helper()
	dir = filepath.Join(quickDir(t), "data", "n1")
	g := newGuarded(t, Disk(dir))
	fill(t, g.ForNode(), last)
	if err := g.Close(); err != nil {
		t.Fatal(err)
	}
	return dir
}

// openChecked opens a data folder as a node does.
func openChecked(t *testing.T, dir string) (*Guarded, error) {
	stores, err := Disk(dir).Open()
	if err != nil {
		return nil, err
	}
	g := Guard(stores, GuardConfig{Clock: &handClock{}, CheckEntry: checkTestEntry, Fail: func(error) {}})
	if err := g.Check(); err != nil {
		if cerr := g.Close(); cerr != nil {
			t.Error(cerr)
		}
		return nil, err
	}
	return g, nil
}

// The folder is for its owner only, and holds what the documentation says.
func TestFolder(t *testing.T) {
	dir := filled(t, 30)
	info, err := os.Stat(dir)
	if err != nil {
		t.Fatal(err)
	}
	if runtime.GOOS != "windows" && info.Mode().Perm() != 0o700 {
		t.Errorf("the folder has mode %v", info.Mode())
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	if got := strings.Join(names, " "); got != "FORMAT lock log raft.db.new snapshots votes.db" {
		t.Errorf("the folder holds %s", got)
	}
}

// A folder in use is refused, with its name, within about a second.
func TestSecondOpener(t *testing.T) {
	dir := filled(t, 30)
	g, err := openChecked(t, dir)
	if err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	_, err = openChecked(t, dir)
	if err == nil || !strings.Contains(err.Error(), "in use by another process") || !strings.Contains(err.Error(), dir) {
		t.Errorf("second opening: %v", err)
	}
	if took := time.Since(began); took < lockWait {
		t.Errorf("it gave up after %v", took)
	}
	if err := g.Close(); err != nil {
		t.Fatal(err)
	}
	if g, err = openChecked(t, dir); err != nil {
		t.Fatal(err)
	}
	if err := g.Close(); err != nil {
		t.Error(err)
	}
}

// Filling a folder is broken off, wherever: no node starts with that, and it is filled
// again.
func TestFillBrokenOff(t *testing.T) {
	fillTo := func(dir string, last uint64) error {
		return Fill(dir, func(data Storage) error {
			g := newGuarded(t, data)
			fill(t, g.ForNode(), last)
			return g.Close()
		})
	}
	moves := []string{"FORMAT", "log", "snapshots", "votes.db"}
	for moved := range moves {
		dir := filepath.Join(quickDir(t), "data")
		if err := fillTo(dir, 30); err != nil {
			t.Fatal(err)
		}
		if err := os.Mkdir(filepath.Join(dir, "restoring"), 0o700); err != nil {
			t.Fatal(err)
		}
		for _, name := range moves[moved:] {
			if err := os.Rename(filepath.Join(dir, name), filepath.Join(dir, "restoring", name)); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := openChecked(t, dir); err == nil || !strings.Contains(err.Error(), "a restore was interrupted") {
			t.Errorf("broken off after %d moves, it is opened: %v", moved, err)
		}
		if err := fillTo(dir, 40); err != nil {
			t.Fatalf("broken off after %d moves, it is not filled again: %v", moved, err)
		}
		g, err := openChecked(t, dir)
		if err != nil {
			t.Fatal(err)
		}
		if last, err := g.ForNode().Log.LastIndex(); err != nil || last != 40 {
			t.Errorf("filled again, it ends at %d, %v", last, err)
		}
		if err := g.Close(); err != nil {
			t.Fatal(err)
		}
		if err := fillTo(dir, 50); !errors.Is(err, tenure.ErrInvalid) {
			t.Errorf("filling a folder with data: %v, want invalid", err)
		}
	}
}

// A folder that a process had when it was killed is free at once.
func TestAfterAKill(t *testing.T) {
	if dir := os.Getenv("STORAGE_TEST_HOLD"); dir != "" {
		if _, err := openChecked(t, dir); err != nil {
			t.Fatal(err)
		}
		os.Stdout.WriteString("holding\n")
		select {}
	}
	dir := filled(t, 30)
	holder := exec.Command(os.Args[0], "-test.run=TestAfterAKill")
	holder.Env = append(os.Environ(), "STORAGE_TEST_HOLD="+dir)
	out, err := holder.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := holder.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := out.Read(make([]byte, 8)); err != nil {
		t.Error(err)
	}
	if _, err := openChecked(t, dir); err == nil {
		t.Error("it opened while another process has it")
	}
	if err := holder.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	holder.Wait()
	g, err := openChecked(t, dir)
	if err != nil {
		t.Fatal(err)
	}
	expectFill(t, g.ForNode(), 30)
	if err := g.Close(); err != nil {
		t.Error(err)
	}
}

// What opening refuses, and what it puts right.
func TestOpen(t *testing.T) {
	write := func(t *testing.T, path, content string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	cases := map[string]struct {
		change func(t *testing.T, dir string)
		says   string // "" if it opens
	}{
		"nothing": {func(t *testing.T, dir string) {}, ""},
		"a directory in which release 68f3dd0 was started": {func(t *testing.T, dir string) {
			write(t, filepath.Join(dir, formerName), "")
		}, "has data in two formats"},
		"a folder of a later format": {func(t *testing.T, dir string) {
			write(t, filepath.Join(dir, formatName), "tenure data folder, format 4\n")
		}, "keep the data directory and run the release that wrote it"},
		"no format": {func(t *testing.T, dir string) {
			os.Remove(filepath.Join(dir, formatName))
		}, "FORMAT is damaged: it is missing"},
		"the votes are gone": {func(t *testing.T, dir string) {
			os.Remove(filepath.Join(dir, votesName))
		}, "votes.db is damaged: it is not there, but there is snapshot 3-20-1"},
		"the votes are gone, and there is no snapshot": {func(t *testing.T, dir string) {
			os.Remove(filepath.Join(dir, votesName))
			os.Remove(onlySnapshot(t, dir))
		}, "00000001.log has entries"},
		"the votes were made anew": {func(t *testing.T, dir string) {
			other := quickDir(t)
			raw(t, Disk(other), func(Stores) {})
			if err := os.Rename(filepath.Join(other, votesName), filepath.Join(dir, votesName)); err != nil {
				t.Fatal(err)
			}
		}, "its current term is 0, though something of term 3 is stored"},
		"empty votes": {func(t *testing.T, dir string) {
			write(t, filepath.Join(dir, votesName), "")
		}, "votes.db is damaged: its first meta page: it was cut short"},
		"a folder in the place of the votes": {func(t *testing.T, dir string) {
			os.Remove(filepath.Join(dir, votesName))
			os.Mkdir(filepath.Join(dir, votesName), 0o700)
		}, "is a directory"},
		"the log is gone": {func(t *testing.T, dir string) {
			os.RemoveAll(filepath.Join(dir, logName))
		}, "log is damaged: its files are missing"},
		"the snapshots are gone": {func(t *testing.T, dir string) {
			os.RemoveAll(filepath.Join(dir, snapshotsName))
		}, "snapshots is damaged: it is missing"},
		"votes from an interrupted start": {func(t *testing.T, dir string) {
			write(t, filepath.Join(dir, votesNewName), "half made")
		}, ""},
		"an interrupted first start": {func(t *testing.T, dir string) {
			os.RemoveAll(dir)
			os.MkdirAll(filepath.Join(dir, snapshotsName), 0o700)
			os.MkdirAll(filepath.Join(dir, logName), 0o700)
			write(t, filepath.Join(dir, logName, "00000001.log"), "half")
			write(t, filepath.Join(dir, votesNewName), "half made")
		}, ""},
		"an unfinished snapshot": {func(t *testing.T, dir string) {
			write(t, filepath.Join(dir, snapshotsName, "3-25-2.tmp"), "half")
		}, ""},
		"a strange name among the snapshots": {func(t *testing.T, dir string) {
			os.Mkdir(filepath.Join(dir, snapshotsName, "lost+found"), 0o700)
		}, ""},
		"a file in the folder's place": {func(t *testing.T, dir string) {
			os.RemoveAll(dir)
			write(t, dir, "a file")
		}, "not a directory"},
		"an empty snapshot": {func(t *testing.T, dir string) {
			write(t, onlySnapshot(t, dir), "")
		}, "entries 1 to 9 are neither in a snapshot nor in the log: snapshot 3-20-1: its seal can't be read"},
		"another snapshot under its name": {func(t *testing.T, dir string) {
			path := onlySnapshot(t, dir)
			if err := os.Rename(path, filepath.Join(filepath.Dir(path), "3-21-1")); err != nil {
				t.Fatal(err)
			}
		}, "its seal is that of snapshot 3-20"},
		"a snapshot's state": {func(t *testing.T, dir string) {
			path := onlySnapshot(t, dir)
			b, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			b[len(b)-6] ^= 1
			write(t, path, string(b))
		}, "its block 0: its checksum does not match"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			dir := filled(t, 30)
			c.change(t, dir)
			g, err := openChecked(t, dir)
			if c.says == "" {
				if err != nil {
					t.Fatal(err)
				}
				if err := g.Close(); err != nil {
					t.Error(err)
				}
				left, _ := filepath.Glob(filepath.Join(dir, "*", "*.tmp"))
				if fresh, _ := filepath.Glob(filepath.Join(dir, votesNewName)); name == "an interrupted first start" {
					left = append(left, fresh...)
				}
				if len(left) > 0 {
					t.Errorf("it left %v", left)
				}
				return
			}
			if err == nil || !strings.Contains(err.Error(), c.says) || !strings.Contains(err.Error(), dir) {
				t.Errorf("opening: %v\nwant: %s", err, c.says)
			}
		})
	}
}

func onlySnapshot(t *testing.T, dir string) string {
	t.Helper()
	names, err := snapshotNames(filepath.Join(dir, snapshotsName))
	if err != nil || len(names) != 1 {
		t.Fatalf("snapshots %v, %v", names, err)
	}
	return filepath.Join(dir, snapshotsName, names[0].id)
}

// Two snapshots are kept, and a newer broken one does not push them out.
func TestRetainedSnapshots(t *testing.T) {
	dir := filled(t, 30)
	g, err := openChecked(t, dir)
	if err != nil {
		t.Fatal(err)
	}
	snapshots := g.ForNode().Snapshots
	for _, index := range []uint64{25, 28, 30} {
		sink, err := snapshots.Create(1, index, 3, raft.Configuration{}, 1, nopTransport)
		if err != nil {
			t.Fatal(err)
		}
		if err := sink.Close(); err != nil {
			t.Fatal(err)
		}
	}
	cancelled, err := snapshots.Create(1, 31, 3, raft.Configuration{}, 1, nopTransport)
	if err != nil {
		t.Fatal(err)
	}
	if err := cancelled.Cancel(); err != nil {
		t.Error(err)
	}
	metas, err := snapshots.List()
	if err != nil || len(metas) != 2 || metas[0].Index != 30 || metas[1].Index != 28 {
		t.Errorf("snapshots %v, %v", metas, err)
	}
	if err := g.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, snapshotsName, metas[0].ID), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if g, err = openChecked(t, dir); err != nil {
		t.Fatal(err)
	}
	left, err := g.ForNode().Snapshots.List()
	if err != nil || len(left) != 1 || left[0].Index != 28 {
		t.Errorf("snapshots %v, %v", left, err)
	}
	if err := g.Close(); err != nil {
		t.Error(err)
	}
}

// Raft may end a snapshot of its own and one that its leader sends at once: the same
// older ones are too many for both. On a disk, where ending one takes a while.
func TestSnapshotsThatEndAtOnce(t *testing.T) {
	g, err := openChecked(t, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	var ends sync.WaitGroup
	for index := range uint64(30) {
		sink, err := g.ForNode().Snapshots.Create(1, index+1, 3, raft.Configuration{}, 1, nopTransport)
		if err != nil {
			t.Fatal(err)
		}
		ends.Go(func() {
			if err := sink.Close(); err != nil {
				t.Error(err)
			}
		})
	}
	ends.Wait()
	if err := g.Close(); err != nil {
		t.Error(err)
	}
}

// A snapshot whose last sync finds no room leaves nothing behind, and the next one of the
// same index can be written.
func TestSnapshotThatCantBeSynced(t *testing.T) {
	store, err := openSnapshots(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	create := func() *snapshotFile {
		sink, err := store.Create(1, 5, 1, testConfiguration, 1, nopTransport)
		if err != nil {
			t.Fatal(err)
		}
		return sink.(*snapshotFile)
	}
	failing := create()
	if err := failing.File.Close(); err != nil { // so that it can't be synced
		t.Fatal(err)
	}
	if err := failing.Close(); !errors.Is(err, os.ErrClosed) {
		t.Errorf("ending it: %v", err)
	}
	if left, err := os.ReadDir(store.folder); err != nil || len(left) > 0 {
		t.Errorf("%v is left, %v", left, err)
	}
	if err := create().Close(); err != nil {
		t.Error(err)
	}
}

// An error of closing is told, and the lock goes all the same.
func TestCloseTwice(t *testing.T) {
	dir := filled(t, 30)
	s, err := Disk(dir).Open()
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	if err := s.Close(); !errors.Is(err, os.ErrClosed) {
		t.Errorf("a second Close: %v", err)
	}
}

func TestPathIsNotAPattern(t *testing.T) {
	g, err := openChecked(t, filepath.Join(quickDir(t), "a[1"))
	if err != nil {
		t.Fatal(err)
	}
	g.Close()
}

// Windows cannot remove a snapshot that is being sent. A non-empty directory fails alike.
func TestOldSnapshotThatCannotBeRemoved(t *testing.T) {
	store := snapshotFiles{quickDir(t)}
	if err := os.MkdirAll(filepath.Join(store.folder, "1-1-1", "busy"), 0o700); err != nil {
		t.Fatal(err)
	}
	for i := range uint64(retainSnapshots) {
		sink, err := store.Create(1, 2+i, 1, raft.Configuration{}, 1, nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := sink.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
