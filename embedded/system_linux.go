package embedded

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"example.com/tenure/internal/owners"
)

// again returns a command that runs this binary again, even if its file has been replaced.
//
// The child has its own process group, so a signal to the parent's group does not reach
// it. It is killed when the parent exits, which frees the data directory immediately.
func (c command) again() (*exec.Cmd, error) {
	if dir, _ := os.Getwd(); dir == c.dir {
		c.dir = "" // inheriting it needs no permission to search its parents
	}
	return &exec.Cmd{
		Path:        "/proc/self/exe",
		Args:        c.args,
		Env:         slices.Clone(c.env),
		Dir:         c.dir,
		SysProcAttr: &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL},
	}, nil
}

// becomeChild keeps the pipes from further programs, and ignores the signals that are
// meant for the parent. systemd and pkill send them to both processes.
func becomeChild() {
	syscall.CloseOnExec(requestsDescriptor)
	syscall.CloseOnExec(messagesDescriptor)
	signal.Ignore(syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGUSR1, syscall.SIGUSR2)
	owners.CloseInherited()

	// Executing a binary with a file capability or a set-user-ID bit clears this signal.
	_ = unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0)
	// Otherwise top shows "exe". Such a binary can write this path, but not /proc/self/comm.
	_ = os.WriteFile(fmt.Sprintf("/proc/self/task/%d/comm", os.Getpid()), []byte("tenure-node"), 0)
}
