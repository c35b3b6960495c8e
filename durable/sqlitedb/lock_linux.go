package sqlitedb

import (
	"os"

	"golang.org/x/sys/unix"
)

// setLock sets an open file description lock without waiting. Such a lock conflicts
// with the POSIX locks of a SQLite library in the same process, and survives when that
// library closes the file. A length of 0 extends to the end of the file.
func setLock(file *os.File, mode lockMode, start, length int64) error {
	kind := [...]int16{unlocked: unix.F_UNLCK, shared: unix.F_RDLCK, exclusive: unix.F_WRLCK}[mode]
	return unix.FcntlFlock(file.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: kind, Start: start, Len: length})
}
