// Package osfile hides the differences between operating systems in writing files durably.
package osfile

import "errors"

// ErrDamaged matches errors about a file whose content fails its checks.
var ErrDamaged = errors.New("damaged")

// SyncDir makes the creation, renaming and removal of files in dir durable.
func SyncDir(dir string) error {
	d, err := openDir(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
