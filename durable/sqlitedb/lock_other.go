//go:build !linux

package sqlitedb

import (
	"errors"
	"fmt"
	"os"
	"runtime"
)

func setLock(*os.File, lockMode, int64, int64) error {
	return fmt.Errorf("%w on %s: package sqlitedb needs the file locks of Linux; run the service in a container", errors.ErrUnsupported, runtime.GOOS)
}
