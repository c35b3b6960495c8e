package process

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// now reads the clock that all processes of the host have in common.
func now() (time.Duration, error) {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts); err != nil {
		return 0, fmt.Errorf("read the host's clock: %w", err)
	}
	return time.Duration(ts.Nano()), nil
}

// stopMyself pauses this process with SIGSTOP before the calling goroutine continues. It returns
// when the process is resumed.
func stopMyself() error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	// Signal this thread. Another thread could handle a signal to the process while this one keeps
	// running briefly.
	return unix.Tgkill(unix.Getpid(), unix.Gettid(), unix.SIGSTOP)
}

// descriptors lists this process's open files, except those of Go's poller.
func descriptors() []string {
	entries, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return nil
	}
	var open []string
	for _, fd := range entries {
		if of, err := os.Readlink("/proc/self/fd/" + fd.Name()); err == nil && !strings.HasPrefix(of, "anon_inode:") { // the listing's own descriptor is already closed
			open = append(open, of)
		}
	}
	return open
}

// limitDescriptors limits a process to slightly more descriptors than it has open.
func limitDescriptors(pid int) (undo func(), err error) {
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	if err != nil {
		return nil, err
	}
	return limit(pid, unix.RLIMIT_NOFILE, uint64(len(open))+2)
}

// moreMemory is how much a process can still allocate under limitMemory: three arenas of Go's
// heap.
const moreMemory = 192 << 20

// limitMemory limits a process to its current memory plus moreMemory.
func limitMemory(pid int) (undo func(), err error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return nil, err
	}
	_, data, _ := strings.Cut(string(status), "VmData:")
	var kilobytes uint64
	if _, err := fmt.Sscan(data, &kilobytes); err != nil {
		return nil, fmt.Errorf("how much memory process %d has: %w", pid, err)
	}
	return limit(pid, unix.RLIMIT_DATA, kilobytes<<10+moreMemory)
}

func limit(pid, resource int, most uint64) (undo func(), err error) {
	var before unix.Rlimit
	if err := unix.Prlimit(pid, resource, nil, &before); err != nil {
		return nil, err
	}
	if err := unix.Prlimit(pid, resource, &unix.Rlimit{Cur: min(most, before.Max), Max: before.Max}, nil); err != nil {
		return nil, err
	}
	free := unix.Rlimit{Cur: before.Max, Max: before.Max}              // before.Cur may be another fault's limit
	return func() { _ = unix.Prlimit(pid, resource, &free, nil) }, nil // it may have ended
}
