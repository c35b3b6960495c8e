package storage

import (
	"errors"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// syncData syncs a file's data without its modification time, which would need a journal write.
func syncData(file *os.File) error {
	return retried(func() error { return syscall.Fdatasync(int(file.Fd())) })
}

// allocate extends an empty file with zeros, and reserves its disk space.
func allocate(file *os.File, size int64) error {
	err := retried(func() error { return syscall.Fallocate(int(file.Fd()), 0, 0, size) })
	if errors.Is(err, syscall.EOPNOTSUPP) {
		return writeZeros(file, size)
	}
	return err
}

// dropCached evicts a synced file from the page cache. Some file systems ignore the request.
func dropCached(file *os.File) { _ = unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED) }

func retried(call func() error) error {
	for {
		if err := call(); !errors.Is(err, syscall.EINTR) {
			return err
		}
	}
}
