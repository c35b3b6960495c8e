package sqlitedb

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"
)

// The lock bytes of a database file, from https://sqlite.org/lockingv3.html and the
// lock-byte page of https://sqlite.org/fileformat2.html.
const (
	reservedLock    = 1<<30 + 1
	sharedLock      = 1<<30 + 2
	sharedLockBytes = 510
)

const (
	writerWait = 250 * time.Millisecond // of Close, for a write transaction to end
	lockPoll   = 10 * time.Millisecond
)

// liveFiles are the three files of an open database, locked so that every connection
// has to commit through the WAL and its shared index.
//
// Closing a descriptor drops the POSIX locks that a driver in this process has on the
// same file, so each file is opened once and closed after the connections.
type liveFiles struct {
	db, wal, shm *os.File
	canary       canary         // of db
	infos        [3]fs.FileInfo // at the last verify
	checkpoints  uint64         // the follower's count before then
}

// openLive must be called before any connection exists. It does not close db on failure.
func openLive(db *os.File) (*liveFiles, error) {
	l := &liveFiles{db: db}
	var walErr, shmErr error
	l.wal, walErr = createFile(db.Name() + "-wal")
	l.shm, shmErr = createFile(db.Name() + "-shm")
	err := cmp.Or(walErr, shmErr)
	if err == nil {
		err = l.guard()
	}
	for i, file := range l.all() {
		if err == nil {
			l.infos[i], err = file.Stat()
		}
	}
	if err == nil {
		l.canary, err = newCanary(db)
	}
	if err != nil {
		l.wal.Close()
		l.shm.Close()
		return nil, err
	}
	return l, nil
}

func createFile(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
}

func (l *liveFiles) all() [3]*os.File { return [3]*os.File{l.db, l.wal, l.shm} }

func (l *liveFiles) guard() error {
	// A connection that ignores locks would keep its commits in a private index. It also
	// misses the reserved lock, so it takes the journal for that of a crashed writer, and
	// fails to read it. A connection that locks by creating a directory finds it taken.
	for _, suffix := range []string{"-journal", ".lock"} {
		if err := os.Mkdir(l.db.Name()+suffix, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	// The shared locks keep SQLite from leaving WAL mode, deleting the WAL or resetting the index.
	err := cmp.Or(setLock(l.db, exclusive, reservedLock, 1), setLock(l.db, shared, sharedLock, sharedLockBytes), setLock(l.shm, shared, inUseLock, 1))
	if err != nil {
		return fmt.Errorf("lock %s: %w", l.db.Name(), err)
	}
	// SQLite maps the index, so a hole in it would cause SIGBUS on a full disk.
	_, err = l.shm.WriteAt(make([]byte, indexBytes), 0)
	return cmp.Or(err, backdate(l.db.Name()))
}

// backdate ensures that the next write changes a file's time, however coarse that is.
func backdate(path string) error {
	return os.Chtimes(path, time.Time{}, time.Now().Add(-2*time.Second))
}

func unchanged(a, b fs.FileInfo) bool { return a.Size() == b.Size() && a.ModTime().Equal(b.ModTime()) }

// verify fails if a file was deleted or replaced, because new connections would commit to
// files that are not followed. It also fails if the database was emptied, or changed without
// a checkpoint. It reports whether the database has changed with one.
func (l *liveFiles) verify(f *follower) (checkpointed bool, err error) {
	last, before := *l, f.checkpoints
	for i, file := range l.all() {
		info, err := os.Stat(file.Name())
		if err != nil || !os.SameFile(info, last.infos[i]) {
			return false, fmt.Errorf("%s was deleted or replaced", file.Name())
		}
		l.infos[i] = info
	}
	emptied := !l.canary.alive()
	l.checkpoints = before
	if !emptied && unchanged(l.infos[0], last.infos[0]) {
		return false, nil
	}
	if _, err = f.index(); err == nil && (emptied || f.checkpoints == last.checkpoints) {
		return false, fmt.Errorf("%s was changed without SQLite's WAL; use Options.Import to load a file", l.db.Name())
	}
	return true, err
}

// excludeWriters takes the write lock, and reports false if a transaction keeps it for writerWait.
func (l *liveFiles) excludeWriters() bool {
	for start := time.Now(); setLock(l.shm, exclusive, writeLock, 1) != nil; time.Sleep(lockPoll) {
		if time.Since(start) >= writerWait {
			return false
		}
	}
	return true
}

// excludeConnections reports whether no connection has the database open, and keeps
// new ones out if so.
func (l *liveFiles) excludeConnections() bool {
	return setLock(l.db, exclusive, sharedLock, sharedLockBytes) == nil
}

// close deletes the WAL and its index. It leaves the database file and the index open.
func (l *liveFiles) close() error {
	return cmp.Or(l.canary.close(), l.wal.Close(), os.Remove(l.wal.Name()), os.Remove(l.shm.Name()))
}

// closeLocked closes a file and releases its locks, even if a child process that is
// starting still shares the descriptor.
func closeLocked(file *os.File) error {
	return cmp.Or(setLock(file, unlocked, 0, 0), file.Close())
}
