package unsynced

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"example.com/tenure/internal/longtest"
)

func TestMain(m *testing.M) {
	longtest.RealFiles()
	m.Run()
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
}

func filled(b byte, n int) []byte { return bytes.Repeat([]byte{b}, n) }

// afterDrop lets play write to a file, and returns its content after a power failure. It repeats that
// if another program has flushed the file system.
func afterDrop(t *testing.T, flags int, play func(f *os.File), exit func()) []byte {
	return afterDropIn(t, t.TempDir(), flags, play, exit)
}

func afterDropIn(t *testing.T, parent string, flags int, play func(f *os.File), exit func()) []byte {
	for range 10 {
		dir, err := os.MkdirTemp(parent, "")
		must(t, err)
		disk, err := Open(dir)
		if err != nil {
			longtest.Missed(t, "%v", err)
		}
		defer disk.Close()
		must(t, os.Mkdir(filepath.Join(dir, "data"), 0o755))
		f, err := os.OpenFile(filepath.Join(dir, "data", "file"), os.O_CREATE|os.O_RDWR|flags, 0o644)
		must(t, err)
		play(f)
		appended := AppendedBy([]int{os.Getpid()})
		must(t, f.Close())
		exit()
		_, err = disk.Drop("data", appended)
		must(t, err)
		content, err := os.ReadFile(f.Name())
		must(t, err)
		if !disk.Flushed() {
			return content
		}
	}
	longtest.Missed(t, "the file system is flushed constantly")
	return nil
}

func TestDropKeepsEverySyncedByte(t *testing.T) {
	var mapping []byte
	unmap := func() {
		if mapping != nil {
			must(t, unix.Munmap(mapping))
			mapping = nil
		}
	}
	const block, odd = 4096, 3*4096 + 77
	write := func(f *os.File, data []byte) {
		_, err := f.Write(data)
		must(t, err)
	}
	synced := filled(1, block)
	presized := append(filled(1, block), make([]byte, odd-block)...)
	fill := func(size func(*os.File) error) func(*os.File) {
		return func(f *os.File) {
			write(f, synced)
			must(t, size(f), f.Sync())
			write(f, filled(2, odd-block))
		}
	}
	for name, c := range map[string]struct {
		flags int
		play  func(*os.File)
		want  []byte
	}{
		"an append":             {os.O_APPEND, fill(func(*os.File) error { return nil }), synced},
		"a file never synced":   {os.O_APPEND, func(f *os.File) { write(f, synced) }, nil},
		"synchronous writes":    {os.O_APPEND | os.O_SYNC, func(f *os.File) { write(f, synced) }, synced},
		"a sparse file":         {0, fill(func(f *os.File) error { return f.Truncate(odd) }), presized},
		"a preallocated file":   {0, fill(func(f *os.File) error { return unix.Fallocate(int(f.Fd()), 0, 0, odd) }), presized},
		"an append after holes": {os.O_APPEND, fill(func(f *os.File) error { return f.Truncate(odd) }), presized},
		"an overwrite": {0, func(f *os.File) {
			write(f, filled(3, block))
			must(t, f.Sync())
			_, err := f.WriteAt(synced, 0)
			must(t, err)
		}, synced},
		"a mapped file in append mode": {os.O_APPEND, func(f *os.File) {
			write(f, synced)
			must(t, f.Truncate(odd), f.Sync())
			mapped, err := unix.Mmap(int(f.Fd()), 0, odd, unix.PROT_WRITE, unix.MAP_SHARED)
			must(t, err)
			mapping = mapped
			copy(mapped[block:], filled(2, odd))
		}, presized},
	} {
		if got := afterDrop(t, c.flags, c.play, unmap); !bytes.Equal(got, c.want) {
			t.Errorf("%s: %d bytes remain, of which %d are unsynced; want %d synced bytes", name, len(got), bytes.Count(got, []byte{2}), len(c.want))
		}
	}
}

func TestDropFollowsNoLink(t *testing.T) {
	dir, outside := t.TempDir(), t.TempDir()
	disk, err := Open(dir)
	if err != nil {
		longtest.Missed(t, "%v", err)
	}
	defer disk.Close()
	data := filepath.Join(dir, "data")
	files := []string{filepath.Join(outside, "a"), filepath.Join(outside, "b"), filepath.Join(dir, "log")}
	for _, path := range files {
		must(t, os.WriteFile(path, []byte("unsynced"), 0o644))
	}
	must(t, os.Mkdir(data, 0o755), os.Symlink(files[0], data+"/file"), os.Link(files[1], data+"/hard"), os.Symlink("../log", data+"/log"),
		os.Symlink(outside, data+"/directory"), os.Symlink(outside, dir+"/shared"), unix.Mkfifo(data+"/pipe", 0o644))
	for _, sub := range []string{"data", "shared"} {
		losses, err := disk.Drop(sub, nil)
		if err != nil || len(losses) > 0 {
			t.Errorf("%s has lost %v (error %v)", sub, losses, err)
		}
	}
	for _, path := range files {
		if content, _ := os.ReadFile(path); string(content) != "unsynced" {
			t.Errorf("%s now holds %q", path, content)
		}
	}
}

func TestDropSparesAFileThatIsInUse(t *testing.T) {
	dir := t.TempDir()
	disk, err := Open(dir)
	if err != nil {
		longtest.Missed(t, "%v", err)
	}
	defer disk.Close()
	f, err := os.Create(filepath.Join(dir, "file"))
	must(t, err)
	defer f.Close()
	_, err = f.WriteString("unsynced")
	must(t, err)
	losses, err := disk.Drop(".", nil)
	if content, _ := os.ReadFile(f.Name()); err == nil || len(losses) > 0 || string(content) != "unsynced" {
		t.Errorf("the file holds %q after the losses %v and the error %v", content, losses, err)
	}
}

func TestFlushIsNoticed(t *testing.T) {
	disk, err := Open(t.TempDir())
	if err != nil {
		longtest.Missed(t, "%v", err)
	}
	defer disk.Close()
	must(t, disk.marker.Sync()) // as a flush of the file system does, which would disturb other tests
	if !disk.Flushed() {
		t.Error("the flush went unnoticed")
	}
}
