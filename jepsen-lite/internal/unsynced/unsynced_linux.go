package unsynced

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// These mirror linux/fiemap.h.
const (
	fiemapRequest = 0xC020660B
	delayed       = 0x004 // the data has no place on the disk yet
	unwritten     = 0x800 // it has a place, which reads as zeros
)

type fiemap struct {
	start, length       int64
	_, mapped, count, _ uint32
	extents             [128]struct {
		start, _, length int64
		_                [2]uint64
		flags            uint32
		_                [3]uint32
	}
}

// cachedOnly returns the parts of a file that the disk does not have, in ascending order.
func cachedOnly(f *os.File) (spans []span, err error) {
	for next := int64(0); ; {
		m := fiemap{start: next, length: math.MaxInt64}
		m.count = uint32(len(m.extents))
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), fiemapRequest, uintptr(unsafe.Pointer(&m)))
		if errno != 0 {
			return nil, os.NewSyscallError("FIEMAP", errno)
		}
		if m.mapped == 0 {
			return spans, nil
		}
		for _, e := range m.extents[:m.mapped] {
			next = e.start + e.length
			if e.flags&(delayed|unwritten) == 0 {
				continue
			}
			s := span{start: e.start, end: next, reserved: e.flags&delayed == 0}
			if n := len(spans); n > 0 && spans[n-1].end == s.start {
				s.start = spans[n-1].start
				s.reserved = s.reserved && spans[n-1].reserved
				spans = spans[:n-1]
			}
			spans = append(spans, s)
		}
	}
}

// onlyBelow reports whether a file is on the mount of dir, and has no second name.
func onlyBelow(dir, file *os.File) bool {
	var d, f unix.Statx_t
	const fields = unix.STATX_NLINK | unix.STATX_MNT_ID
	err := errors.Join(unix.Statx(int(dir.Fd()), "", unix.AT_EMPTY_PATH, fields, &d), unix.Statx(int(file.Fd()), "", unix.AT_EMPTY_PATH, fields, &f))
	return err == nil && f.Nlink <= 1 && sameMount(&d, &f)
}

// sameMount compares the devices only if the kernel reports no mount IDs, as before Linux 5.8.
// On some overlays, a directory and its files have different devices.
func sameMount(a, b *unix.Statx_t) bool {
	if a.Mask&b.Mask&unix.STATX_MNT_ID != 0 {
		return a.Mnt_id == b.Mnt_id
	}
	return a.Dev_major == b.Dev_major && a.Dev_minor == b.Dev_minor
}

// exitTime is how long killed processes may take to close their files.
const exitTime = 2 * time.Second

// awaitNoWriter fails if a process keeps a file open for writing. The kernel refuses a read lease then.
func awaitNoWriter(f *os.File) error {
	for deadline := time.Now().Add(exitTime); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		_, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_RDLCK)
		if err == nil {
			_, err = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_UNLCK)
		}
		if err != unix.EAGAIN {
			return os.NewSyscallError("F_SETLEASE", err)
		}
	}
	return errors.New("a running process has it open for writing")
}

// AppendedBy returns the files that paused processes have open only for appending, and have not mapped.
// The unsynced end of such a file has also added to its size.
func AppendedBy(pids []int) (appended []fs.FileInfo) {
	var others []fs.FileInfo
	for _, pid := range pids {
		dir := fmt.Sprintf("/proc/%d/", pid)
		entries, _ := os.ReadDir(dir + "fd") // the process may have exited
		maps, _ := os.ReadFile(dir + "maps")
		for _, entry := range entries {
			info, err := os.Stat(dir + "fd/" + entry.Name())
			if err != nil || !info.Mode().IsRegular() {
				continue
			}
			text, _ := os.ReadFile(dir + "fdinfo/" + entry.Name())
			var position, flags int64
			_, err = fmt.Sscanf(string(text), "pos: %d\nflags: %o", &position, &flags)
			mapped := strings.Contains(string(maps), fmt.Sprintf(" %d ", info.Sys().(*syscall.Stat_t).Ino))
			if err == nil && flags&unix.O_APPEND != 0 && !mapped {
				appended = append(appended, info)
			} else if flags&unix.O_ACCMODE != unix.O_RDONLY {
				others = append(others, info)
			}
		}
	}
	return slices.DeleteFunc(appended, func(info fs.FileInfo) bool { return includes(others, info) })
}
