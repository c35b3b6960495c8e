package supervise

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// becomeSubreaper makes the orphans among this process's descendants its
// children, so that none of them gets out of sight.
func becomeSubreaper() error {
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("become subreaper: %w", err)
	}
	return nil
}

// A family is what the command started, as seen by a process whose only
// children are of it. Only one goroutine may use it: a process that has been
// seen as a child and not been reaped keeps its number, which is why no signal
// of a family ever hits a stranger.
type family struct {
	leader int            // the command's process, and the number of its group; 0 if unknown
	gone   bool           // the leader has been reaped, maybe by another process
	code   int            // the leader's exit code, once this process has reaped it
	stop   syscall.Signal // that stopped the leader since the last look, or 0
	more   bool           // the last reap ended before it had collected all

	switches map[int]killSwitch // by process group
}

// reapedAtOnce bounds a call of reap, so that a command whose processes die as
// fast as they are collected does not keep its watcher from the clock.
const reapedAtOnce = 256

// reap collects who has died and reports whether anybody is left.
func (f *family) reap() bool {
	f.more = false
	for range reapedAtOnce {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, unix.WNOHANG|unix.WUNTRACED, nil)
		switch {
		case err == unix.EINTR:
		case err != nil: // ECHILD
			return false
		case pid == 0:
			return true
		case pid == f.leader:
			f.note(status)
		}
	}
	f.more = true
	return true
}

func (f *family) note(status unix.WaitStatus) {
	switch {
	case status.Stopped():
		f.stop = status.StopSignal()
	case status.Signaled():
		f.code, f.gone = 128+int(status.Signal()), true
	case status.Exited():
		f.code, f.gone = status.ExitStatus(), true
	}
}

// signalGroup sends a signal to the command's process group, if this process
// has a child in it.
func (f *family) signalGroup(sig syscall.Signal) {
	if f.leader != 0 && (!f.gone || f.inGroup()) {
		_ = unix.Kill(-f.leader, sig) // whoever is gone needs no signal
	}
}

// inGroup reports whether a child of this process is in the command's process
// group. It reaps those that have died.
func (f *family) inGroup() bool {
	for {
		pid, err := unix.Wait4(-f.leader, nil, unix.WNOHANG, nil)
		switch {
		case err == unix.EINTR || pid > 0:
		case err != nil:
			return false
		default:
			return true
		}
	}
}

// signalAll sends a signal to the group and to all descendants, also those that
// have left the group.
func (f *family) signalAll(sig syscall.Signal) {
	f.signalGroup(sig)
	for _, d := range descendants(os.Getpid()) {
		d.signal(sig)
	}
}

// A dying family is looked through again and again for who was forked meanwhile:
// at first often, and ever more seldom if somebody will not die.
const (
	killInterval     = 2 * time.Millisecond
	mostKillInterval = 200 * time.Millisecond
)

// kill kills the whole family and returns once all are dead, or with an error
// when ctx ends before that.
func (f *family) kill(ctx context.Context) error {
	for interval := killInterval; ; interval = min(interval+interval/8, mostKillInterval) {
		f.signalAll(unix.SIGKILL)
		if !f.reap() {
			return nil
		}
		select {
		case <-ctx.Done():
			return survived(descendants(os.Getpid()))
		case <-time.After(interval):
		}
	}
}

// survived returns the error of processes that SIGKILL did not end.
func survived(left []descendant) error {
	if immune := outOfReach(left); len(immune) > 0 {
		return fmt.Errorf("processes %v run as another user and can't be killed: end them, with that user's rights", immune)
	}
	return fmt.Errorf("processes %v were sent SIGKILL but are still there", left)
}

// outOfReach returns those of the processes that this one may not signal, as
// after sudo.
func outOfReach(of []descendant) []descendant {
	return slices.DeleteFunc(slices.Clone(of), func(d descendant) bool {
		return unix.Kill(d.pid, 0) != unix.EPERM || parentOf(d.pid) != d.parent
	})
}

// A killSwitch has the kernel kill a process group in the moment in which this
// process ends, whatever ended it. It is a pipe of which this process alone has
// both ends, and each end has the group sent SIGKILL when the other one closes:
// whichever the kernel closes first, the other is still there to say so.
type killSwitch [2]int

func newKillSwitch(group int) (killSwitch, error) {
	var k killSwitch
	if err := unix.Pipe2(k[:], unix.O_CLOEXEC); err != nil {
		return k, fmt.Errorf("kill switch: %w", err)
	}
	for _, end := range k {
		for _, set := range []struct{ what, to int }{
			{unix.F_SETOWN, -group},
			{unix.F_SETSIG, int(unix.SIGKILL)},
			{unix.F_SETFL, unix.O_ASYNC},
		} {
			if _, err := unix.FcntlInt(uintptr(end), set.what, set.to); err != nil {
				k.disarm()
				return k, fmt.Errorf("kill switch: %w", err)
			}
		}
	}
	return k, nil
}

// disarm ends the switch, and nobody is killed.
func (k killSwitch) disarm() {
	for _, end := range k {
		_, _ = unix.FcntlInt(uintptr(end), unix.F_SETFL, 0) // fails for no pipe
	}
	for _, end := range k {
		_ = unix.Close(end) // nothing was written
	}
}

// secure has a kill switch for each process group of the family. Who forms a
// new one is without until the next call.
func (f *family) secure(all []descendant) {
	if f.switches == nil {
		f.switches = map[int]killSwitch{}
	}
	there := map[int]bool{}
	for _, d := range all {
		group, err := unix.Getpgid(d.pid)
		if err != nil || there[group] {
			continue
		}
		if _, has := f.switches[group]; !has {
			k, err := newKillSwitch(group)
			if err != nil {
				continue // the next call tries again
			}
			// The process is still there, and in that group: it was no
			// stranger's that had got the number meanwhile.
			if now, err := unix.Getpgid(d.pid); err != nil || now != group || parentOf(d.pid) != d.parent {
				k.disarm()
				continue
			}
			f.switches[group] = k
		}
		there[group] = true
	}
	for group, k := range f.switches {
		if !there[group] {
			k.disarm()
			delete(f.switches, group)
		}
	}
}

// A descendant is a process as a look at /proc found it.
type descendant struct{ pid, parent int }

// String returns its number and name.
func (d descendant) String() string {
	name, err := os.ReadFile("/proc/" + strconv.Itoa(d.pid) + "/comm")
	if err != nil {
		return strconv.Itoa(d.pid)
	}
	return fmt.Sprintf("%d (%s)", d.pid, bytes.TrimSpace(name))
}

// signal sends a signal, unless the process is gone. The number of one that is
// not this process's child may be another process's by now, so it is taken hold
// of before it is looked at again.
func (d descendant) signal(sig syscall.Signal) {
	fd, err := unix.PidfdOpen(d.pid, 0)
	if err != nil {
		// Gone; or the system has no such descriptors, and then only the
		// number of a child, which is nobody else's before it is reaped, is
		// sure. The others become children.
		if d.parent == os.Getpid() {
			_ = unix.Kill(d.pid, sig)
		}
		return
	}
	defer func() { _ = unix.Close(fd) }() // it was only used to signal
	if parentOf(d.pid) == d.parent {
		_ = unix.PidfdSendSignal(fd, sig, nil, 0) // whoever is gone needs no signal
	}
}

// descendants returns the children of a process, theirs, and so on. One look
// finds all, however deep: there is no time at the kill to wait for orphans to
// come up one by one. It costs what there are descendants, however many other
// processes the machine runs: on a busy one, a look at all of them takes longer
// than the dying.
func descendants(of int) []descendant {
	var found []descendant
	seen := map[int]bool{of: true} // so that this ends, whatever was read
	for parents := []int{of}; len(parents) > 0; parents = parents[1:] {
		for _, pid := range children(parents[0]) {
			if !seen[pid] {
				seen[pid] = true
				parents = append(parents, pid)
				found = append(found, descendant{pid, parents[0]})
			}
		}
	}
	return found
}

// children returns the children of a process, as far as they are still there:
// one may be left out when another ends in that instant.
func children(parent int) []int {
	tasks := "/proc/" + strconv.Itoa(parent) + "/task/"
	var found []int
	for _, thread := range numbersIn(tasks) {
		list, err := os.ReadFile(tasks + strconv.Itoa(thread) + "/children")
		if errors.Is(err, fs.ErrNotExist) && !listsChildren() {
			return slices.DeleteFunc(numbersIn("/proc"), func(pid int) bool { return parentOf(pid) != parent })
		}
		for _, field := range bytes.Fields(list) {
			if pid, err := strconv.Atoi(string(field)); err == nil {
				found = append(found, pid)
			}
		}
	}
	return found
}

// listsChildren reports whether the kernel lists the children of a thread,
// which some are built without.
var listsChildren = sync.OnceValue(func() bool {
	_, err := os.Stat("/proc/thread-self/children")
	return err == nil
})

// numbersIn returns the names in a folder of /proc that are numbers.
func numbersIn(folder string) []int {
	dir, err := os.Open(folder)
	if err != nil {
		return nil
	}
	defer func() { _ = dir.Close() }() // it was only read
	names, err := dir.Readdirnames(-1)
	if err != nil {
		return nil
	}
	var numbers []int
	for _, name := range names {
		if number, err := strconv.Atoi(name); err == nil {
			numbers = append(numbers, number)
		}
	}
	return numbers
}

// parentOf returns the parent of a process, or -1 if it is gone.
func parentOf(pid int) int {
	stat, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return -1
	}
	// pid (name) state parent ...: the name may hold anything.
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	if len(fields) < 2 {
		return -1
	}
	parent, err := strconv.Atoi(string(fields[1]))
	if err != nil {
		return -1
	}
	return parent
}
