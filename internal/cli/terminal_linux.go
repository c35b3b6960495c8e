package cli

import (
	"os"
	"os/signal"

	"golang.org/x/sys/unix"
)

// A terminal is the one that controls this process. It can be lent to the
// command's process group, as a shell does it with a job. All methods of a nil
// terminal do nothing.
type terminal struct {
	fd      int
	found   *unix.Termios // its settings at the beginning; nil if it was somebody else's then
	atStart bool          // the command has it from the start
	lent    bool
}

// openTerminal returns the terminal, or nil if there is none.
func openTerminal(files [3]*os.File) *terminal {
	fd, err := unix.Open("/dev/tty", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NOCTTY, 0)
	if err != nil {
		return nil
	}
	t := &terminal{fd: fd}
	if t.ours() {
		t.found, _ = unix.IoctlGetTermios(fd, unix.TCGETS) // nil if it fails: nothing is put back then
		t.atStart = isOurs(int(files[0].Fd())) && isTerminal(int(files[1].Fd()))
		t.lent = t.atStart
	}
	return t
}

func isTerminal(fd int) bool {
	_, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	return err == nil
}

// isOurs reports whether the descriptor is this process's terminal, and its
// group has it now.
func isOurs(fd int) bool {
	group, err := unix.IoctlGetInt(fd, unix.TIOCGPGRP)
	return err == nil && group == unix.Getpgrp()
}

func (t *terminal) ours() bool { return isOurs(t.fd) }

// toCommand reports whether the command gets the terminal when it starts: where
// its standard input and output are the terminal. In a pipeline the terminal
// belongs to the whole job, and the command gets it once it asks for it.
func (t *terminal) toCommand() bool { return t != nil && t.atStart }

// give lends the terminal to a process group, if this process has it, and
// reports whether it did.
func (t *terminal) give(group int) bool {
	if t == nil || group == 0 || !t.ours() {
		return false
	}
	t.lent = true
	t.hand(group)
	return true
}

// take takes the terminal back, if it was lent.
func (t *terminal) take() {
	if t != nil && t.lent {
		t.lent = false
		t.hand(unix.Getpgrp())
	}
}

// restore puts the settings back that were found at the beginning: a command
// that was killed could not do it.
func (t *terminal) restore() {
	if t != nil && t.found != nil && t.ours() {
		_ = unix.IoctlSetTermios(t.fd, unix.TCSETS, t.found) // fails if the terminal is gone
	}
}

// hand makes a group the foreground group. Who is in the background needs to
// ignore SIGTTOU for that. It fails if the terminal or the group is gone, which
// leaves nothing to do.
func (t *terminal) hand(group int) {
	if !signal.Ignored(unix.SIGTTOU) {
		signal.Ignore(unix.SIGTTOU)
		defer signal.Reset(unix.SIGTTOU)
	}
	_ = unix.IoctlSetPointerInt(t.fd, unix.TIOCSPGRP, group)
}
