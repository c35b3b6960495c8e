//go:build !windows

package osfile

import (
	"errors"
	"os"
	"syscall"
)

func openDir(dir string) (*os.File, error) { return os.Open(dir) }

// IsDiskFull reports whether err is caused by a lack of space or quota.
func IsDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}
