package storage

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"
)

// lockPause is how long lockFolder waits between two tries.
const lockPause = 20 * time.Millisecond

// lockFolder takes an exclusive lock on a data directory, which also excludes this process.
// Closing the lock or any exit of the process releases it.
func lockFolder(dir string) (io.Closer, error) {
	path := filepath.Join(dir, lockName)
	file, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("%s: can't be opened: %w", path, err)
	}
	for began := time.Now(); ; time.Sleep(lockPause) {
		locked, err := tryLock(file)
		if locked {
			return file, nil
		}
		if err != nil {
			file.Close()
			return nil, fmt.Errorf("%s: can't be locked: %w", path, err)
		}
		if time.Since(began) > lockWait {
			file.Close()
			return nil, errInUse(dir)
		}
	}
}
