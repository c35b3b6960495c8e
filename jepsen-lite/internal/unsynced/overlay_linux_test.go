package unsynced

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"example.com/tenure/internal/longtest"
)

// If an overlay's layers are on two file systems, its directories and files have different devices.
func TestDropOnAnOverlayOfTwoFileSystems(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root to mount file systems")
	}
	dir := t.TempDir()
	runtime.LockOSThread() // the thread exits with the test, and takes its mounts with it
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		longtest.Missed(t, "create a mount namespace: %v", err)
	}
	must(t, unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""))
	for _, name := range []string{"lower", "upper", "work", "merged"} {
		must(t, os.Mkdir(filepath.Join(dir, name), 0o755))
	}
	mount := func(kind, name, options string) {
		target := filepath.Join(dir, name)
		if err := unix.Mount(kind, target, kind, 0, options); err != nil {
			longtest.Missed(t, "mount %s: %v", kind, err)
		}
		t.Cleanup(func() { must(t, unix.Unmount(target, unix.MNT_DETACH)) })
	}
	mount("tmpfs", "lower", "")
	mount("overlay", "merged", "xino=off,lowerdir="+dir+"/lower,upperdir="+dir+"/upper,workdir="+dir+"/work")
	play := func(f *os.File) {
		_, err := f.WriteString("unsynced")
		must(t, err)
	}
	if content := afterDropIn(t, filepath.Join(dir, "merged"), os.O_APPEND, play, func() {}); len(content) > 0 {
		t.Errorf("the file still holds %q", content)
	}
}

func TestSameMount(t *testing.T) {
	const hasID = unix.STATX_MNT_ID
	for name, c := range map[string]struct {
		a, b unix.Statx_t
		want bool
	}{
		"an overlay":                   {unix.Statx_t{Mask: hasID, Mnt_id: 1, Dev_minor: 66}, unix.Statx_t{Mask: hasID, Mnt_id: 1, Dev_minor: 69}, true},
		"a bind mount":                 {unix.Statx_t{Mask: hasID, Mnt_id: 1}, unix.Statx_t{Mask: hasID, Mnt_id: 2}, false},
		"one device on an old kernel":  {unix.Statx_t{Dev_minor: 66}, unix.Statx_t{Dev_minor: 66}, true},
		"two devices on an old kernel": {unix.Statx_t{Dev_minor: 66}, unix.Statx_t{Dev_minor: 69}, false},
	} {
		if got := sameMount(&c.a, &c.b); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
