package procs

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// A thread advances by at most half a system call per poll, so a busy machine gets more time.
	minPolls, maxLimits = 1000, 3
	gatherPolls         = 200     // after the first held write, for those of other keys
	maxPassed           = 12      // messages, while waiting for one that is recognized as a write
	maxPeeked           = 1 << 20 // bytes of a message

	detachTime = 5 * time.Second // for a thread to return from the disk
	pollTime   = 100 * time.Microsecond

	// The first bytes that SQLite locks for a write in WAL mode, and for any access in the
	// other modes. A process that stops before them blocks no other writer.
	walWriteLock, pendingLock = 120, 1 << 30
)

// HoldWrites stops each thread that is about to send to a store, to fill a new shared file or to
// lock a shared SQLite database, until release is called. The other threads continue. It returns
// an error if it holds no thread, which matches [errors.ErrUnsupported] if it cannot hold any.
// Any server may be a store, so it describes those that the held threads send to, unless one
// thread is known to write. It needs Linux 5.3 and no privileges.
func HoldWrites(t Target) (release func(), servers []string, err error) {
	if len(t.Processes) == 0 {
		return nil, nil, unsupported("jepsen-lite has not started the owner's process itself")
	}
	fd, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return nil, nil, unsupported("pidfd_open: " + err.Error())
	}
	unix.Close(fd)
	tr := &tracer{Target: t, stores: t.storeFiles(), running: make(map[int]bool), seen: make(map[int]bool)}
	if len(tr.stores) == 0 && t.Shared == "" {
		return nil, nil, unsupported("the owner has no direct connection to a store and no shared file")
	}
	if real, err := filepath.EvalSymlinks(t.Shared); err == nil && t.Shared != "" {
		tr.Shared = real // as /proc shows it
	}
	traced, released, detached := make(chan error), make(chan struct{}), make(chan struct{})
	go func() {
		runtime.LockOSThread() // only the tracing thread may use ptrace
		defer close(detached)
		traced <- tr.trace()
		<-released
		attached := len(tr.running) > 0
		for _, tid := range tr.held {
			attached = ptrace(unix.PTRACE_DETACH, tid, 0) != nil || attached
		}
		if !attached { // otherwise the thread exits with the goroutine, which detaches the rest
			runtime.UnlockOSThread()
		}
	}()
	release = sync.OnceFunc(func() { close(released); <-detached })
	if err := <-traced; err != nil {
		release()
		return nil, nil, err
	}
	if tr.certain {
		return release, nil, nil
	}
	return release, tr.servers, nil
}

// A tracer follows the system calls of a replica's threads.
type tracer struct {
	Target
	stores        map[string]string // see [Target.storeFiles]
	seen, running map[int]bool      // by thread ID
	held          []int
	servers       []string
	certain       bool // a held thread is known to write

	start  time.Time
	passed int // messages that were not recognized as writes
}

// trace returns when it is attached only to the threads that it holds.
func (t *tracer) trace() error {
	refused := t.attach()
	if len(t.running) == 0 {
		return unsupported("ptrace: " + cmp.Or(refused, error(unix.ESRCH)).Error())
	}
	_ = t.attach() // a thread may have started meanwhile
	if t.Attached != nil {
		t.Attached()
	}
	t.start = time.Now()
	for polls := 0; len(t.held) == 0 && time.Since(t.start) < maxLimits*t.Limit && (polls < minPolls || t.passed > 0 || time.Since(t.start) < t.Limit); polls++ {
		t.poll(unix.PTRACE_SYSCALL)
	}
	for polls, first := 0, time.Now(); len(t.held) > 0 && t.gathers(polls, time.Since(first)); polls++ {
		t.poll(unix.PTRACE_SYSCALL)
	}
	for tid := range t.running {
		_ = ptrace(unix.PTRACE_INTERRUPT, tid, 0) // poll notices an exit
	}
	for end := time.Now().Add(detachTime); len(t.running) > 0 && time.Now().Before(end); {
		t.poll(unix.PTRACE_DETACH)
	}
	if len(t.held) == 0 {
		return fmt.Errorf("the owner sent nothing to a store within %v", t.Limit)
	}
	return nil
}

// gathers reports whether to wait for further writes after the first.
func (t *tracer) gathers(polls int, waited time.Duration) bool {
	return polls < gatherPolls && waited < t.Limit/4 || len(t.held) < t.Expected && waited < t.Limit/2
}

// attach starts to trace new threads. It returns the last error.
func (t *tracer) attach() (last error) {
	for _, pid := range t.Processes {
		threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid)) // the process may have exited
		for _, thread := range threads {
			if tid, _ := strconv.Atoi(thread.Name()); !t.seen[tid] {
				t.seen[tid] = true
				if last = ptrace(unix.PTRACE_SEIZE, tid, unix.PTRACE_O_TRACESYSGOOD|unix.PTRACE_O_TRACECLONE); last == nil {
					t.running[tid] = true
					_ = ptrace(unix.PTRACE_INTERRUPT, tid, 0) // poll notices an exit
				}
			}
		}
	}
	return last
}

// poll holds each stopped thread that is about to write, and continues the others with request.
func (t *tracer) poll(request int) {
	idle := true
	for tid := range t.running {
		var status unix.WaitStatus
		stopped, err := unix.Wait4(tid, &status, unix.WNOHANG|unix.WALL, nil)
		if stopped == 0 {
			continue
		}
		idle = false
		inCall, isEvent := status.StopSignal() == unix.SIGTRAP|0x80, status>>16 != 0
		switch {
		case err != nil || !status.Stopped():
			delete(t.running, tid)
		case inCall && t.entersWrite(tid):
			delete(t.running, tid)
			t.held = append(t.held, tid)
		default:
			if status.TrapCause() == unix.PTRACE_EVENT_CLONE { // the new thread is traced too
				if started, err := unix.PtraceGetEventMsg(tid); err == nil {
					t.seen[int(started)], t.running[int(started)] = true, true
				}
			}
			signal := status.StopSignal() // the thread must still receive it
			if inCall || isEvent {
				signal = 0
			}
			if ptrace(request, tid, uintptr(signal)) == nil && request == unix.PTRACE_DETACH {
				delete(t.running, tid)
			}
		}
	}
	if idle {
		pause := unix.NsecToTimespec(int64(pollTime))
		_ = unix.Nanosleep(&pause, nil) // on a locked thread, time.Sleep needs a second thread to wake up
	}
}

// entersWrite reports whether a stopped thread is entering a system call that starts a
// write to a store.
func (t *tracer) entersWrite(tid int) bool {
	var call struct { // struct ptrace_syscall_info
		op     uint8
		_      [23]byte
		number uint64
		args   [6]uint64
	}
	_, _, errno := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_GET_SYSCALL_INFO, uintptr(tid), unsafe.Sizeof(call), uintptr(unsafe.Pointer(&call)), 0, 0)
	if errno != 0 || call.op != unix.PTRACE_SYSCALL_INFO_ENTRY {
		return false
	}
	switch call.number {
	case unix.SYS_WRITE, unix.SYS_WRITEV, unix.SYS_PWRITE64, unix.SYS_SENDTO, unix.SYS_SENDMSG, unix.SYS_FCNTL:
	case unix.SYS_OPENAT:
		return t.Creations && call.args[2]&unix.O_CREAT != 0 && t.isNewPath(tid, call.args)
	case unix.SYS_MKDIRAT:
		return t.Creations && t.isNewPath(tid, call.args)
	default:
		return false
	}
	link := fmt.Sprintf("/proc/%d/fd/%d", tid, call.args[0])
	name, _ := os.Readlink(link)
	server, isStore := t.stores[name]
	var writes bool
	switch {
	case call.number == unix.SYS_FCNTL:
		writes = isStore && server == "" && locksSQLite(tid, call.args)
	case server == "":
		writes = !isStore && t.isNewFile(name, link)
	case t.IsWrite != nil && t.IsWrite(message(tid, call.number, call.args)):
		writes = true
	case t.IsWrite != nil && len(t.held) == 0 && t.passed < maxPassed && time.Since(t.start) < t.Limit/2:
		t.passed++
	default:
		t.servers = append(t.servers, server)
		return true
	}
	t.certain = t.certain || writes
	return writes
}

// isNewFile reports whether an open file is in the shared directory and still empty.
func (t *tracer) isNewFile(name, link string) bool {
	if t.Shared == "" || !strings.HasPrefix(name, t.Shared+"/") || isJournal(name) {
		return false
	}
	info, err := os.Stat(link)
	return err == nil && info.Mode().IsRegular() && info.Size() == 0
}

// isNewPath reports whether the first two arguments of a call such as openat name a file in the
// shared directory that does not exist yet.
func (t *tracer) isNewPath(tid int, args [6]uint64) bool {
	var text [1024]byte
	peek(tid, uintptr(args[1]), &text) // it fails if unreadable memory follows the path, but has copied the path
	path := unix.ByteSliceToString(text[:])
	if fd := int32(args[0]); !filepath.IsAbs(path) && fd == unix.AT_FDCWD {
		path = fmt.Sprintf("/proc/%d/cwd/%s", tid, path)
	} else if !filepath.IsAbs(path) {
		path = fmt.Sprintf("/proc/%d/fd/%d/%s", tid, fd, path)
	}
	if _, err := os.Lstat(path); err == nil || isJournal(path) {
		return false
	}
	dir, _ := filepath.EvalSymlinks(filepath.Dir(path)) // without that directory, the call creates nothing
	return t.Shared != "" && strings.HasPrefix(dir+"/", t.Shared+"/")
}

// isJournal reports whether SQLite writes a file under a lock, which would block the successor.
func isJournal(name string) bool {
	return strings.HasSuffix(name, "-journal") || strings.HasSuffix(name, "-wal") || strings.HasSuffix(name, "-shm")
}

// locksSQLite reports whether the arguments of fcntl take the first lock of a write.
func locksSQLite(tid int, args [6]uint64) bool {
	var lock unix.Flock_t
	return peek(tid, uintptr(args[2]), &lock) && (args[1] == unix.F_SETLK || args[1] == unix.F_OFD_SETLK) &&
		(lock.Type == unix.F_WRLCK && lock.Start == walWriteLock || lock.Type == unix.F_RDLCK && lock.Start == pendingLock)
}

// message returns the bytes that a stopped thread is about to send, as far as they can be read.
func message(tid int, call uint64, args [6]uint64) []byte {
	first := unix.RemoteIovec{Base: uintptr(args[1]), Len: int(args[2])}
	parts := []unix.RemoteIovec{first}
	if call == unix.SYS_SENDMSG {
		var header struct { // the start of struct msghdr
			_, _  uintptr
			parts unix.RemoteIovec
		}
		peek(tid, first.Base, &header)
		first = header.parts
	}
	if call == unix.SYS_SENDMSG || call == unix.SYS_WRITEV {
		parts = make([]unix.RemoteIovec, min(max(first.Len, 0), 64))
		for i := range parts {
			peek(tid, first.Base+uintptr(i)*unsafe.Sizeof(parts[i]), &parts[i])
		}
	}
	size := 1 // so that the buffer has an address
	for _, part := range parts {
		size += min(max(part.Len, 0), maxPeeked)
	}
	data := make([]byte, min(size, maxPeeked))
	local := unix.Iovec{Base: &data[0]}
	local.SetLen(len(data))
	n, _ := unix.ProcessVMReadv(tid, []unix.Iovec{local}, parts, 0)
	return data[:max(n, 0)]
}

// peek copies a value without pointers from a stopped thread's memory.
func peek[T any](tid int, addr uintptr, value *T) bool {
	_, err := unix.PtracePeekData(tid, addr, unsafe.Slice((*byte)(unsafe.Pointer(value)), unsafe.Sizeof(*value)))
	return err == nil
}

func ptrace(request, tid int, data uintptr) error {
	if _, _, errno := unix.Syscall6(unix.SYS_PTRACE, uintptr(request), uintptr(tid), 0, data, 0, 0); errno != 0 {
		return errno
	}
	return nil
}
