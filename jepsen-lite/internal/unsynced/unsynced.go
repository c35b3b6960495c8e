// Package unsynced removes data that has never reached the disk, as a power failure would.
// It intercepts nothing and needs no privileges: the file system reports which blocks exist only
// in its cache. Overwritten blocks, and changes of directories, always survive.
package unsynced

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

// A span is a part of a file that the disk does not have.
type span struct {
	start, end int64
	reserved   bool // it has a place on the disk, which reads as zeros
}

// A Disk is a directory on a file system that reports unsynced data.
type Disk struct {
	dir    string
	marker *os.File // stays unsynced until the whole file system is flushed
}

// Open checks the file system of dir.
func Open(dir string) (*Disk, error) {
	d := &Disk{dir: dir}
	var err error
	for range 3 { // a flush can disturb the probe
		if err = d.probe(); err == nil {
			return d, d.Mark()
		}
	}
	return nil, fmt.Errorf("the file system of %s does not report unsynced data as ext4 does, or is flushed constantly: %w", dir, err)
}

// probe fails unless only the appended byte of a file counts as unsynced. A copy-on-write file
// system also reports overwritten blocks, whose old content could not be restored.
func (d *Disk) probe() error {
	const synced = 1 << 16
	f, err := d.scratchFile(synced)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := f.Sync(); err != nil {
		return err
	}
	if _, err := f.WriteAt(bytes.Repeat([]byte{2}, synced+1), 0); err != nil {
		return err
	}
	spans, err := cachedOnly(f)
	if err != nil {
		return err
	}
	if len(spans) != 1 || spans[0].start != synced {
		return errors.New("a probe's unsynced append was not recognized")
	}
	top, err := os.Open(d.dir)
	if err != nil {
		return err
	}
	defer top.Close()
	if !onlyBelow(top, f) { // Drop would skip every file
		return errors.New("a probe seems to be on another mount than its directory, as on some overlays before Linux 5.8; use a volume")
	}
	return nil
}

// scratchFile returns a file without a name, with some unsynced bytes.
func (d *Disk) scratchFile(size int) (*os.File, error) {
	f, err := os.CreateTemp(d.dir, "probe-")
	if err != nil {
		return nil, err
	}
	_, err = f.Write(bytes.Repeat([]byte{1}, size))
	if err = errors.Join(err, os.Remove(f.Name())); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// Mark sets the time that [Disk.Flushed] refers to.
func (d *Disk) Mark() (err error) {
	d.Close()
	d.marker, err = d.scratchFile(1)
	return err
}

// Flushed reports whether the kernel or any program has flushed the file system since [Disk.Mark].
func (d *Disk) Flushed() bool {
	spans, _ := cachedOnly(d.marker) // without a result, a flush cannot be ruled out
	return len(spans) == 0
}

// Close releases the disk's marker.
func (d *Disk) Close() {
	_ = d.marker.Close() // it can be nil
}

// A Loss is what a file has lost.
type Loss struct {
	Path  string // relative to the disk's directory
	Bytes int    // other than zeros
}

// Drop removes the unsynced data below a subdirectory. It fails at a file that a process has open for
// writing, because that process could sync the data meanwhile. The data becomes
// zeros, because a file's size may have been synced before its content. Only the files in appended shrink.
func (d *Disk) Drop(sub string, appended []fs.FileInfo) (losses []Loss, err error) {
	err = d.walk(sub, func(root *os.Root, path string, file *os.File) error {
		if err := awaitNoWriter(file); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		info, err := file.Stat()
		if err != nil {
			return err
		}
		spans, err := cachedOnly(file)
		if err != nil || len(spans) == 0 {
			return err
		}
		f, err := root.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		lost, err := erase(f, info.Size(), spans, includes(appended, info))
		if lost > 0 {
			losses = append(losses, Loss{path, lost})
		}
		return errors.Join(err, f.Close())
	})
	return losses, err
}

func includes(files []fs.FileInfo, file fs.FileInfo) bool {
	return slices.ContainsFunc(files, func(other fs.FileInfo) bool { return os.SameFile(file, other) })
}

// Growing returns the files below a subdirectory that have blocks without a place on the disk.
// The files may be in use.
func (d *Disk) Growing(sub string) (paths []string) {
	_ = d.walk(sub, func(_ *os.Root, path string, file *os.File) error { // files come and go
		spans, err := cachedOnly(file)
		if slices.ContainsFunc(spans, func(s span) bool { return !s.reserved }) {
			paths = append(paths, path)
		}
		return err
	})
	return paths
}

// walk visits the regular files, each open for reading. It follows no link, and skips files that
// are on another mount or have a second name, which may be elsewhere.
func (d *Disk) walk(sub string, visit func(root *os.Root, path string, file *os.File) error) error {
	root, err := os.OpenRoot(d.dir)
	if err != nil {
		return err
	}
	defer root.Close()
	top, err := root.Open(".")
	if err != nil {
		return err
	}
	defer top.Close()
	return filepath.WalkDir(filepath.Join(d.dir, sub), func(full string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		path, _ := filepath.Rel(d.dir, full) // it is below d.dir
		f, err := root.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		if !onlyBelow(top, f) {
			return nil
		}
		return visit(root, path, f)
	})
}

// erase overwrites the spans of a file with zeros, and counts the bytes that change. It cuts off the end
// of an appended file instead, from the first of these bytes on.
func erase(f *os.File, size int64, spans []span, appended bool) (lost int, err error) {
	buffer := make([]byte, 1<<16)
	for _, s := range spans {
		end, first := min(s.end, size), size
		for at := s.start; at < end; at += int64(len(buffer)) {
			chunk := buffer[:min(end-at, int64(len(buffer)))]
			if _, err := f.ReadAt(chunk, at); err != nil {
				return lost, err
			}
			i := slices.IndexFunc(chunk, func(b byte) bool { return b != 0 })
			if i < 0 {
				continue
			}
			first = min(first, at+int64(i))
			lost += len(chunk) - bytes.Count(chunk, []byte{0})
			clear(chunk)
			if _, err := f.WriteAt(chunk, at); err != nil {
				return lost, err
			}
		}
		if appended && end == size {
			return lost, f.Truncate(first)
		}
	}
	return lost, nil
}
