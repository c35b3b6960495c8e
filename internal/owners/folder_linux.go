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

// fileName is the file in a data folder that has the owners.
const fileName = "owners"

// A Folder is a data folder in which the owners of this process stand.
//
// Who opens it and gets its lock has proof that the processes which wrote there
// before are dead, and what they started since:
//
//   - Each had the lock from before it wrote an owner until it ended: the file is
//     never closed. It is not the lock of the folder's node, which goes when the
//     node is closed or fails, while the process may still serve.
//   - What a process starts inherits the lock, since it may write in its name.
//   - It was the same lock: the file says on which boot of the machine, device and
//     inode it was written. A copy of the folder, the same volume on another
//     machine, and one behind a network, whose locks can be lost, prove nothing.
type Folder struct {
	file *os.File
	at   place
	dead []string // of earlier processes, not released yet
}

// A place is where a lock is valid.
type place struct {
	Boot   string `json:"boot"`
	Device uint64 `json:"device"`
	Inode  uint64 `json:"inode"`
}

// A page is what the file has.
type page struct {
	place
	Owners []string `json:"owners"`
}

// ErrAlive says that another process has the folder's lock.
var ErrAlive = errors.New("a process that used this data directory, or one of its children, is still running")

// leastInherited keeps the lock's descriptor clear of those that a process gives to
// what it starts, which are numbered from 0 on.
const leastInherited = 100

// A process that was killed takes a moment to end, and whoever starts the next one knows only its
// parent. It is waited for as long as the node waits for its own lock.
const (
	lockWait  = time.Second
	lockPause = 10 * time.Millisecond
)

// Open opens a data folder, which it makes if need be, and writes the owners of this
// process there. It returns nil if they are not to be written down. To open it again returns the
// same Folder. While another process has the lock it blocks, and after a second returns [ErrAlive].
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
	// The duplicates have the same lock, and are not closed when a program is started. One is
	// not enough: Go may use the number behind the highest that it gives to the program.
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

// read returns the owners that stand in the file, if they were written there
// under this lock. What can't be read has no proof.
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

// save writes down all owners: those that are to be released, and this
// process's. If it is interrupted the file can't be read, and leases run out.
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

// Released says that nothing of the dead is left.
func (f *Folder) Released() error {
	process.mu.Lock()
	defer process.mu.Unlock()
	f.dead = nil
	return f.save()
}
