package history

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"example.com/tenure/internal/osfile"
)

const (
	maxSegment = 4 << 20
	minSegment = 4 << 10 // what a smaller file is assumed to occupy
)

// files stores a stream's blocks in numbered segment files. One goroutine writes;
// any may call newestFirst.
type files struct {
	dir    string
	header string // starts each segment; segments with another header are ignored
	limit  int64  // of all segments together

	file   *os.File // nil until the next write starts a segment
	size   int64    // of file
	buffer []byte
}

// segments returns the segment numbers, newest first.
func (f *files) segments() (numbers []uint64) {
	entries, _ := os.ReadDir(f.dir) // what cannot be read is a gap
	for _, entry := range slices.Backward(entries) {
		if number, err := strconv.ParseUint(entry.Name(), 10, 64); err == nil {
			numbers = append(numbers, number)
		}
	}
	return numbers
}

func (f *files) path(number uint64) string { return filepath.Join(f.dir, fmt.Sprintf("%012d", number)) }

// newestFirst yields the readable blocks.
func (f *files) newestFirst(yield func(block) bool) {
	for _, number := range f.segments() {
		content, _ := osfile.ReadFile(f.path(number), max(f.limit, 2*maxBacklog))
		content, ours := bytes.CutPrefix(content, []byte(f.header))
		if !ours {
			continue
		}
		for _, b := range slices.Backward(parseBlocks(content)) {
			if !yield(b) {
				return
			}
		}
	}
}

// write appends a block. It can be repeated after an error.
func (f *files) write(b block) error {
	capacity := max(min(f.limit/8, maxSegment), int64(len(f.header)+b.size()))
	if capacity > f.limit {
		return nil // the block alone exceeds the limit, and becomes a gap
	}
	if f.file == nil || f.size+int64(b.size()) > capacity {
		if err := f.rotate(capacity); err != nil {
			return err
		}
	}
	f.buffer = f.buffer[:0]
	if f.size == 0 {
		f.buffer = append(f.buffer, f.header...)
	}
	f.buffer = b.appendTo(f.buffer)
	if _, err := f.file.WriteAt(f.buffer, f.size); err != nil {
		return err
	}
	f.size += int64(len(f.buffer))
	return nil
}

// rotate starts a segment, after deleting the oldest ones to free capacity bytes.
func (f *files) rotate(capacity int64) (err error) {
	f.close()
	if err := os.MkdirAll(f.dir, 0o700); err != nil {
		return err
	}
	used, newest := capacity, uint64(0)
	for _, number := range f.segments() {
		newest = max(newest, number)
		info, err := os.Stat(f.path(number))
		if err != nil {
			continue
		}
		if used += max(info.Size(), minSegment); used > f.limit {
			if err := os.Remove(f.path(number)); err != nil {
				return err
			}
		}
	}
	f.size = 0
	f.file, err = os.OpenFile(f.path(newest+1), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	return err
}

func (f *files) close() {
	if f.file != nil {
		_ = f.file.Close() // what is lost is a gap
		f.file = nil
	}
}
