package embedded

import (
	"os/exec"
	"os/signal"
	"slices"
	"syscall"
)

// again returns a command that runs this binary again, even if its file has been replaced.
//
// The child has its own process group, so a signal to the parent's group does not reach
// it. It is killed when the parent exits, which frees the data directory immediately.
func (c command) again() (*exec.Cmd, error) {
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
	syscall.CloseOnExec(stopDescriptor)
	syscall.CloseOnExec(messagesDescriptor)
	signal.Ignore(syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGUSR1, syscall.SIGUSR2)
}
