//go:build unix

package node

import (
	"io/fs"
	"os"
	"syscall"
)

// inheritOwner gives the contents of dir to its owner, so that a node that runs as
// that user can open what root restored.
func inheritOwner(dir string) error {
	root, err := os.OpenRoot(dir) // confines links that the owner may have placed
	if err != nil {
		return err
	}
	defer root.Close()
	info, err := root.Stat(".")
	if err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t)
	if os.Geteuid() != 0 || owner.Uid == 0 {
		return nil
	}
	return fs.WalkDir(root.FS(), ".", func(name string, _ fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case name == "lost+found":
			return fs.SkipDir
		}
		return root.Lchown(name, int(owner.Uid), int(owner.Gid))
	})
}
