package main

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// canSplit reports whether --signal can select a part of a replica.
func canSplit() bool {
	_, err := os.Stat("/proc/thread-self/children")
	return err == nil
}

const (
	sigKill = syscall.SIGKILL
	sigStop = syscall.SIGSTOP
	sigCont = syscall.SIGCONT
)

// signalAll ignores processes that have exited.
func signalAll(pids []int, s syscall.Signal) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, s)
	}
}

// adoptOrphans keeps a server that detaches from its parent among this process's descendants.
func adoptOrphans() { _ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) }
