//go:build linux || darwin

package sqlitedb

import (
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestALockThatSQLiteWouldIgnoreIsRefused(t *testing.T) {
	file, err := createFile(filepath.Join(t.TempDir(), "lock"))
	must(t, err)
	defer file.Close()
	// A file system can map both kinds of lock to this one, whose owner is the process.
	must(t, unix.FcntlFlock(file.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}))
	if checkLock(file.Name()) == nil {
		t.Error("a POSIX lock has passed the check")
	}
	must(t, setLock(file, exclusive, 0, 0))
	must(t, checkLock(file.Name()))
}
