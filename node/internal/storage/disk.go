package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/osfile"
)

// These are the contents of a data directory.
const (
	formatName    = "FORMAT"   // what the folder is, for people and for Open
	lockName      = "lock"     // taken by the process that uses the folder
	votesName     = "votes.db" // the stable values, in bolt; made last
	votesNewName  = "votes.new"
	logName       = "log"
	snapshotsName = "snapshots"

	formerName = "raft.db" // votes and log of a folder of the first format

	restoringName = "restoring"  // where Fill writes all of them first
	lostName      = "lost+found" // the file system's own, at the top of a volume
)

// StagingName is the subdirectory from which [InstallStaged] takes a complete data directory.
const StagingName = restoringName

// Disk returns the storage in the directory dir, which is created if necessary. The log is in
// segment files and takes one sync per write. The stable values are in raft-boltdb, and each
// snapshot is one file.
//
// Open reads the votes and the log. It refuses a directory that is damaged, incomplete or of
// another format. It waits one second for a directory that another process uses. It never
// reinitializes a directory that has data.
func Disk(dir string) Storage { return disk{dir} }

type disk struct{ dir string }

// CheckThere returns an error if the directory has no node data. Unlike Open, it creates
// nothing.
func CheckThere(data Storage) error {
	if d, ok := data.(disk); ok {
		if _, err := os.Stat(filepath.Join(d.dir, formatName)); err != nil {
			return fmt.Errorf("%s: not a node data directory: %w", d.dir, err)
		}
	}
	return nil
}

func (d disk) Open() (Stores, error) {
	if err := makeFolder(d.dir); err != nil {
		return Stores{}, err
	}
	lock, err := lockFolder(d.dir)
	if err != nil {
		return Stores{}, err
	}
	stores, err := d.openLocked()
	if err != nil {
		lock.Close()
		return Stores{}, err
	}
	closeStores := stores.Close
	stores.Close = func() error { return errors.Join(closeStores(), lock.Close()) }
	return stores, nil
}

// openLocked opens the folder, whose lock the caller has.
func (d disk) openLocked() (Stores, error) {
	if err := d.ensure(); err != nil {
		return Stores{}, err
	}
	if err := d.sync(); err != nil {
		return Stores{}, err
	}
	if err := BlockFormat1(d.dir); err != nil {
		return Stores{}, err
	}
	// The votes come first: bolt locks them, and opening the rest removes unfinished writes.
	votes, err := openVotes(filepath.Join(d.dir, votesName))
	if err != nil {
		return Stores{}, err
	}
	snapshots, err := openSnapshots(filepath.Join(d.dir, snapshotsName))
	if err != nil {
		return Stores{}, errors.Join(err, votes.Close())
	}
	log, err := openLog(filepath.Join(d.dir, logName))
	if err != nil {
		return Stores{}, errors.Join(err, votes.Close())
	}
	return Stores{
		Log: log, Stable: votes, Snapshots: snapshots, Name: d.dir,
		Close: func() error { return errors.Join(log.Close(), votes.Close()) },
	}, nil
}

// ensure initializes a new directory. The votes file is renamed into place last, so its
// presence shows that any missing file was lost.
func (d disk) ensure() error {
	if err := d.checkNoFormat1(); err != nil {
		return err
	}
	path := filepath.Join(d.dir, votesName)
	_, err := os.Lstat(path)
	if err == nil {
		return d.checkFormat()
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s: stat failed: %w", path, err)
	}
	if d.halfFilled() {
		return fmt.Errorf("%s: a restore was interrupted: restore it again", d.dir)
	}
	if err := d.checkUnused(path); err != nil {
		return err
	}
	return d.make(path)
}

// sync makes the writes of a killed process durable. Raft acknowledges an entry or a vote that
// it reads without writing it again, so a power cut could otherwise undo it. After a failed
// sync, Linux also caches unwritten pages as clean. sync therefore evicts the files from the
// page cache.
func (d disk) sync() error {
	sync := func(path string, entry fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil // opening the file reports this
		}
		if err != nil {
			return fmt.Errorf("%s: stat failed: %w", path, err)
		}
		if entry.IsDir() {
			return SyncFolder(path)
		}
		file, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return fmt.Errorf("%s: open for sync: %w", path, err)
		}
		err = file.Sync()
		dropCached(file)
		if err := errors.Join(err, file.Close()); err != nil {
			return fmt.Errorf("%s: can't be synced: %w", path, err)
		}
		return nil
	}
	for _, name := range []string{votesName, logName, snapshotsName} {
		if err := filepath.WalkDir(filepath.Join(d.dir, name), sync); err != nil {
			return err
		}
	}
	return SyncFolder(d.dir)
}

// checkUnused refuses to create a votes file next to existing entries or snapshots. An
// interrupted first start leaves only an empty first segment.
func (d disk) checkUnused(votes string) error {
	used := func(what string) error {
		return &DamageError{Name: votes, What: "it is not there, but " + what}
	}
	snapshots, err := snapshotNames(filepath.Join(d.dir, snapshotsName))
	if err != nil {
		return err
	}
	if len(snapshots) > 0 {
		return used("there is snapshot " + snapshots[0].id)
	}
	files, err := segmentNumbers(filepath.Join(d.dir, logName))
	if err != nil {
		return err
	}
	for _, number := range files {
		path := segmentPath(filepath.Join(d.dir, logName), number)
		if number > 1 || hasRecords(path) {
			return used(path + " has entries")
		}
	}
	return nil
}

// make creates the contents of a new directory.
func (d disk) make(votes string) error {
	log := filepath.Join(d.dir, logName)
	if err := os.RemoveAll(log); err != nil { // of an interrupted start
		return fmt.Errorf("%s: left by an interrupted start, can't be removed: %w", log, err)
	}
	for _, folder := range []string{log, filepath.Join(d.dir, snapshotsName)} {
		if err := os.MkdirAll(folder, 0o700); err != nil {
			return fmt.Errorf("%s: cannot be created: %w", folder, err)
		}
	}
	first, err := makeSegment(log, 1, segmentSize)
	if err != nil {
		return err
	}
	if err := first.file.Close(); err != nil {
		return fmt.Errorf("%s: %w", log, err)
	}
	if err := writeSynced(filepath.Join(d.dir, formatName), []byte(format+formatNotice)); err != nil {
		return err
	}
	fresh := filepath.Join(d.dir, votesNewName)
	if err := os.Remove(fresh); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s: left by an interrupted start, can't be removed: %w", fresh, err)
	}
	if err := makeVotes(fresh); err != nil {
		return fmt.Errorf("%s: cannot be created: %w", fresh, err)
	}
	if err := SyncFolder(d.dir); err != nil {
		return err
	}
	if err := os.Rename(fresh, votes); err != nil {
		return fmt.Errorf("%s: can't be put in place: %w", votes, err)
	}
	return SyncFolder(d.dir)
}

// Fill initializes an empty data directory with the data that write stores. It changes only the
// contents, because the directory may be a mount point. After an interruption, no node starts
// from the directory, and Fill can be called again.
func Fill(dir string, write func(Storage) error) error {
	if err := makeFolder(dir); err != nil {
		return err
	}
	lock, err := lockFolder(dir)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := (disk{dir}).vacate(); err != nil {
		return err
	}
	restoring := filepath.Join(dir, restoringName)
	if err := write(Disk(restoring)); err != nil {
		return errors.Join(err, os.RemoveAll(restoring))
	}
	return InstallStaged(dir)
}

// InstallStaged moves the data in [StagingName] into dir, whose lock the caller holds.
// After an interruption it moves what is left.
func InstallStaged(dir string) error {
	if err := BlockFormat1(dir); err != nil {
		return err
	}
	restoring := filepath.Join(dir, restoringName)
	for _, name := range slices.Concat(parts, []string{votesName}) {
		if err := os.Rename(filepath.Join(restoring, name), filepath.Join(dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := SyncFolder(dir); err != nil { // or a power cut could leave the votes without the rest
			return err
		}
	}
	_ = os.RemoveAll(restoring) // it holds no data any more
	return nil
}

// parts are the contents of a data directory other than the votes.
var parts = []string{formatName, logName, snapshotsName}

// halfFilled reports whether Fill was interrupted before it moved the votes, which is its last
// step.
func (d disk) halfFilled() bool { return Initialized(filepath.Join(d.dir, restoringName)) }

// vacate removes the remains of an interrupted Fill, and refuses a directory with other
// contents.
func (d disk) vacate() error {
	inside, err := os.ReadDir(d.dir)
	if err != nil {
		return err
	}
	for _, entry := range inside {
		name := entry.Name()
		if name == lockName || name == lostName || name == blockerName || name == restoringName || d.halfFilled() && slices.Contains(parts, name) {
			continue
		}
		return &tenure.InvalidError{Field: "dir", Value: fmt.Sprintf("%q", d.dir), Bound: fmt.Sprintf("a new or empty directory, but it contains %s", name)}
	}
	for _, name := range slices.Concat(parts, []string{restoringName}) {
		if err := os.RemoveAll(filepath.Join(d.dir, name)); err != nil {
			return err
		}
	}
	return nil
}

// lockWait is how long Open waits for the previous process to exit.
const lockWait = time.Second

func errInUse(path string) error {
	return fmt.Errorf("%s: in use by another process: stop it, or choose another data directory", path)
}

// makeFolder durably creates a directory and its parents.
func makeFolder(dir string) error {
	if info, err := os.Stat(dir); err == nil && info.IsDir() {
		return nil
	}
	above := filepath.Dir(dir)
	if above != dir {
		if err := makeFolder(above); err != nil {
			return err
		}
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s: cannot create the data directory: %w", dir, err)
	}
	return SyncFolder(above)
}

// SyncFolder makes a directory's entries durable.
func SyncFolder(dir string) error { return osfile.SyncDir(dir) }

// writeSynced creates a file and syncs its content. The caller syncs the directory.
func writeSynced(path string, content []byte) error {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("%s: cannot be created: %w", path, err)
	}
	_, err = file.Write(content)
	if err == nil {
		err = file.Sync()
	}
	if err = errors.Join(err, file.Close()); err != nil {
		return fmt.Errorf("%s: can't be written: %w", path, err)
	}
	return nil
}
