//go:build (!unix && !windows) || solaris || aix

package storage

import "os"

// tryLock always succeeds. On these systems bolt's lock on the votes, which are opened
// first, keeps a second process out.
func tryLock(*os.File) (locked bool, err error) { return true, nil }
