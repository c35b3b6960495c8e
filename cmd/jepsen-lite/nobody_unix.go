//go:build unix

package main

import (
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"runtime"
	"syscall"
)

// dropRoot makes a keeper's shell run as the user nobody, if the keeper is root and [dataEnv] names
// a directory. It gives that directory to the user.
//
// The directory is often below one that only root can enter, such as /root. On Linux, the server
// therefore reaches it through an inherited descriptor, and no other permission has to change.
func dropRoot(shell *exec.Cmd) error {
	path := os.Getenv(dataEnv)
	if path == "" || os.Geteuid() != 0 {
		return nil
	}
	nobody, err := user.Lookup("nobody")
	if err != nil {
		return err
	}
	var uid, gid int
	if _, err := fmt.Sscan(nobody.Uid+" "+nobody.Gid, &uid, &gid); err != nil {
		return err
	}
	dir, err := os.Open(path) // It stays open until the keeper exits.
	if err != nil {
		return err
	}
	shell.SysProcAttr.Credential = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	shell.Dir = "/"
	if runtime.GOOS == "linux" {
		shell.ExtraFiles = []*os.File{dir}
		shell.Env = append(shell.Environ(), dataEnv+"=/proc/self/fd/3")
	}
	return dir.Chown(uid, gid)
}
