package owners

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// fileName is the file in a data directory that lists the owners.
const fileName = "owners"

// A Folder is a data directory that records the owners of this process.
//
// Acquiring its lock proves that the earlier writers and their descendants have exited:
//
//   - Each writer held the lock from before it recorded an owner until it exited, because the
//     file is never closed. The node's own lock proves less: it is released when the node
//     closes or fails, while the process may still serve.
//   - Child processes inherit the lock, because they may write on their parent's behalf.
//   - The file records the boot ID, device and inode, which show that the lock is the same.
//     A copy of the directory, or its volume on another machine, proves nothing. Neither does
//     a network file system, where a live process can lose a lock.
type Folder struct {
	file *os.File
	at   place
	dead []string // owners of earlier processes that may still hold leases
}

// A place identifies one file during one boot, and therefore one lock.
type place struct {
	Boot   string `json:"boot"`
	Device uint64 `json:"device"`
	Inode  uint64 `json:"inode"`
}

// A page is the content of the file.
type page struct {
	place
	Owners []string `json:"owners"`
}

// ErrAlive means that another process holds the directory's lock.
var ErrAlive = errors.New("a process that used this data directory, or one of its children, is still running")

// leastInherited keeps the lock's descriptor above those that a process assigns to its
// children, which start at 0.
const leastInherited = 100

// A killed service can outlive its supervisor for a moment, and a service manager waits only
// for the supervisor. Open therefore waits as long as a node waits for its own lock.
const (
	lockWait  = time.Second
	lockPause = 10 * time.Millisecond
)

// Open creates the directory if necessary, and records the owners of this process there. It
// returns nil before [Enable]. A second call returns the same Folder. If another process
// holds the lock for a second, the error is [ErrAlive].
func Open(dir string) (*Folder, error) {
	for began := time.Now(); ; time.Sleep(lockPause) {
		if f, err := tryOpen(dir); !errors.Is(err, ErrAlive) || time.Since(began) > lockWait {
			return f, err
		}
	}
}

func tryOpen(dir string) (*Folder, error) {
	process.mu.Lock()
	defer process.mu.Unlock()
	if !process.enabled {
		return nil, nil
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	path := filepath.Join(dir, fileName)
	file, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	f := &Folder{file: file}
	if f.at, err = placeOf(file); err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", path, err), file.Close())
	}
	for _, known := range process.folders {
		if known.at == f.at {
			return known, file.Close()
		}
	}
	if err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		if errors.Is(err, unix.EWOULDBLOCK) {
			err = ErrAlive
		}
		return nil, errors.Join(fmt.Errorf("%s: %w", path, err), file.Close())
	}
	// The duplicates share the lock, and stay open across exec. Two are needed, because Go may
	// overwrite the descriptor after the highest one that it passes to a child.
	for _, least := range []int{leastInherited, 2 * leastInherited} {
		if _, err := unix.FcntlInt(file.Fd(), unix.F_DUPFD, least); err != nil {
			return nil, errors.Join(fmt.Errorf("%s: %w", path, err), file.Close())
		}
	}
	if f.dead, err = f.read(); err == nil && len(process.owners) > 0 {
		err = f.save()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", path, err), file.Close())
	}
	process.folders = append(process.folders, f) // for as long as the process lives
	return f, nil
}

// CloseInherited closes this process's inherited copies of its parent's locks. Only a process
// that never writes on its parent's behalf may call it. If it fails, the locks last longer.
func CloseInherited() {
	entries, _ := os.ReadDir("/proc/self/fd")
	for _, entry := range entries {
		fd, _ := strconv.Atoi(entry.Name())
		path, _ := os.Readlink("/proc/self/fd/" + entry.Name())
		flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0)
		if fd >= leastInherited && filepath.Base(path) == fileName && flags&unix.FD_CLOEXEC == 0 {
			_ = unix.Close(fd)
		}
	}
}

// placeOf returns where a file's lock is valid.
func placeOf(file *os.File) (p place, err error) {
	var fs unix.Statfs_t
	if err := unix.Fstatfs(int(file.Fd()), &fs); err != nil {
		return p, err
	}
	local := []uint32{unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC, unix.OVERLAYFS_SUPER_MAGIC, unix.TMPFS_MAGIC}
	if !slices.Contains(local, uint32(fs.Type)) { // its type has a sign and 32 bits on some systems
		return p, errors.New("the file system is not known to keep a lock for as long as a process lives")
	}
	var stat unix.Stat_t
	if err := unix.Fstat(int(file.Fd()), &stat); err != nil {
		return p, err
	}
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return place{Boot: strings.TrimSpace(string(boot)), Device: stat.Dev, Inode: stat.Ino}, err
}

// read returns the file's owners if they were recorded under this lock. A damaged file has none.
func (f *Folder) read() ([]string, error) {
	raw, err := io.ReadAll(io.LimitReader(f.file, 32<<20)) // a longer file is invalid JSON
	if err != nil {
		return nil, err
	}
	var p page
	if json.Unmarshal(raw, &p) != nil || p.place != f.at {
		return nil, nil
	}
	return p.Owners, nil
}

// save records the dead owners and those of this process. An interrupted write damages the
// file, and the leases then expire normally.
func (f *Folder) save() error {
	raw, err := json.Marshal(page{f.at, append(slices.Clone(f.dead), living()...)})
	if err != nil {
		return err
	}
	if err := f.file.Truncate(0); err != nil {
		return err
	}
	if _, err := f.file.WriteAt(raw, 0); err != nil {
		return err
	}
	return f.file.Sync()
}

// Dead returns the owners of processes that are proven to be dead.
func (f *Folder) Dead() []string {
	process.mu.Lock()
	defer process.mu.Unlock()
	return slices.Clone(f.dead)
}

// Released removes the dead owners from the file, after their leases have been released.
func (f *Folder) Released() error {
	process.mu.Lock()
	defer process.mu.Unlock()
	f.dead = nil
	return f.save()
}
