package storage

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/raft"
)

// snapshotTemp is the file name suffix of an unfinished snapshot.
const snapshotTemp = ".tmp"

// snapshotFiles keeps each snapshot in a file whose name has its term, index and sequence
// number. The other metadata is in the seal that the guard writes at its start.
//
// Unlike hashicorp/raft's own store it does not read a whole snapshot to open
// it, and syncs one while it is written: a large snapshot on a slow disk takes
// many short calls, and keeps no write of the log waiting for long.
type snapshotFiles struct{ folder string }

// openSnapshots removes what interrupted snapshots left.
func openSnapshots(folder string) (snapshotFiles, error) {
	files, err := os.ReadDir(folder)
	if errors.Is(err, fs.ErrNotExist) {
		return snapshotFiles{}, &DamageError{Name: folder, What: "it is missing"}
	}
	if err != nil {
		return snapshotFiles{}, err
	}
	for _, file := range files {
		if !strings.HasSuffix(file.Name(), snapshotTemp) {
			continue
		}
		path := filepath.Join(folder, file.Name())
		if err := os.RemoveAll(path); err != nil {
			return snapshotFiles{}, fmt.Errorf("%s: an unfinished snapshot, can't be removed: %w", path, err)
		}
	}
	return snapshotFiles{folder}, nil
}

func (s snapshotFiles) Create(_ raft.SnapshotVersion, index, term uint64, _ raft.Configuration, _ uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	names, err := snapshotNames(s.folder)
	if err != nil {
		return nil, err
	}
	number := uint64(1)
	for _, name := range names {
		number = max(number, name.number+1)
	}
	id := fmt.Sprintf("%d-%d-%d", term, index, number)
	file, err := os.OpenFile(filepath.Join(s.folder, id+snapshotTemp), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	return &snapshotFile{File: file, store: s, id: id}, nil
}

// List implements raft.SnapshotStore, and returns the newest snapshot first. If a seal is
// unreadable, the metadata comes from the file name.
func (s snapshotFiles) List() ([]*raft.SnapshotMeta, error) {
	names, err := snapshotNames(s.folder)
	if err != nil {
		return nil, err
	}
	var metas []*raft.SnapshotMeta
	for _, name := range names {
		meta, file, err := s.open(name)
		if err == nil {
			err = file.Close()
		}
		if isShortage(err) {
			return nil, err
		}
		metas = append(metas, meta)
	}
	return metas, nil
}

func (s snapshotFiles) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	name, ok := parseSnapshotName(id)
	if !ok {
		return nil, nil, fmt.Errorf("%s: %w", id, fs.ErrNotExist)
	}
	meta, file, err := s.open(name)
	if err != nil {
		return nil, nil, err
	}
	return meta, file, nil
}

// open opens a snapshot and reads its seal. It returns metadata in any case.
func (s snapshotFiles) open(name snapshotName) (*raft.SnapshotMeta, *os.File, error) {
	meta := raft.SnapshotMeta{ID: name.id, Term: name.term, Index: name.index}
	file, err := os.Open(filepath.Join(s.folder, name.id))
	if err != nil {
		return &meta, nil, err
	}
	info, err := file.Stat()
	if err == nil {
		var sealed raft.SnapshotMeta
		if sealed, _, err = readSeal(file); err == nil && (sealed.Term != name.term || sealed.Index != name.index) {
			err = fmt.Errorf("its seal is that of snapshot %d-%d", sealed.Term, sealed.Index)
		}
		if err == nil {
			meta = sealed
			meta.ID, meta.Size = name.id, info.Size()
			_, err = file.Seek(0, io.SeekStart)
		}
	}
	if err != nil {
		return &meta, nil, errors.Join(err, file.Close())
	}
	return &meta, file, nil
}

// A snapshotFile is a snapshot being written.
type snapshotFile struct {
	*os.File
	store  snapshotFiles
	id     string
	unsync int // bytes written since the last sync
}

// syncEvery is how many bytes of a snapshot are synced at a time.
const syncEvery = 4 << 20

func (f *snapshotFile) ID() string { return f.id }

func (f *snapshotFile) Write(p []byte) (int, error) {
	n, err := f.File.Write(p)
	if f.unsync += n; err == nil && f.unsync >= syncEvery {
		f.unsync, err = 0, f.Sync()
	}
	return n, err
}

// Close implements raft.SnapshotSink. It renames the snapshot into place and removes older
// ones. A snapshot that does not fit on the disk is removed.
func (f *snapshotFile) Close() error {
	err := errors.Join(f.Sync(), f.File.Close())
	if err == nil {
		err = os.Rename(f.Name(), filepath.Join(f.store.folder, f.id))
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	if err := SyncFolder(f.store.folder); err != nil {
		return err
	}
	names, err := snapshotNames(f.store.folder)
	if err != nil {
		return err
	}
	for _, old := range names[min(len(names), retainSnapshots):] {
		// This fails if a concurrent snapshot removed it, and on Windows while it is being
		// sent to a follower. The next snapshot tries again.
		_ = os.Remove(filepath.Join(f.store.folder, old.id))
	}
	return nil
}

func (f *snapshotFile) Cancel() error { return errors.Join(f.File.Close(), os.Remove(f.Name())) }

// A snapshotName is the parsed file name of a snapshot.
type snapshotName struct {
	id                  string
	term, index, number uint64
}

// snapshotNames returns the names of the finished snapshots in a folder, the
// newest first, none if there is no folder.
func snapshotNames(folder string) ([]snapshotName, error) {
	entries, err := os.ReadDir(folder)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s: can't be listed: %w", folder, err)
	}
	var names []snapshotName
	for _, entry := range entries {
		if name, ok := parseSnapshotName(entry.Name()); ok {
			names = append(names, name)
		}
	}
	slices.SortFunc(names, func(a, b snapshotName) int {
		return cmp.Or(cmp.Compare(b.term, a.term), cmp.Compare(b.index, a.index), cmp.Compare(b.number, a.number))
	})
	return names, nil
}

// parseSnapshotName reads a name of the form term-index-number.
func parseSnapshotName(id string) (name snapshotName, ok bool) {
	parts := strings.Split(id, "-")
	if len(parts) != 3 {
		return snapshotName{}, false
	}
	term, err1 := strconv.ParseUint(parts[0], 10, 64)
	index, err2 := strconv.ParseUint(parts[1], 10, 64)
	number, err3 := strconv.ParseUint(parts[2], 10, 64)
	return snapshotName{id, term, index, number}, errors.Join(err1, err2, err3) == nil
}
