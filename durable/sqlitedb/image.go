package sqlitedb

import (
	"cmp"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"slices"

	"example.com/tenure/durable"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// A pageTable describes a database as its log defines it.
type pageTable struct {
	pageSize int
	sums     []uint32 // the checksum of each page
	dirty    []bool   // whether a page may have changed since the snapshot
	base     baseline
	stored   storedSize
}

// storedSize is what a replay has to read. It only decides when to write a snapshot.
type storedSize struct {
	LogBytes, SnapshotBytes, Layers int64
}

func (t *pageTable) size() int64 { return int64(len(t.sums)) * int64(t.pageSize) }

func (t *pageTable) offset(number uint32) int64 { return int64(number-1) * int64(t.pageSize) }

// update accounts for a record. The owner and every replay call it for the same
// records, so they agree on each checksum.
func (t *pageTable) update(r *record) {
	t.pageSize = r.pageSize
	if added := int(r.pageCount) - len(t.sums); added > 0 {
		// A page can exist without being written: SQLite skips the one at 1 GiB.
		zero := crc32.Checksum(make([]byte, t.pageSize), castagnoli)
		t.sums = append(t.sums, slices.Repeat([]uint32{zero}, added)...)
		t.dirty = append(t.dirty, slices.Repeat([]bool{true}, added)...)
	}
	t.sums, t.dirty = t.sums[:r.pageCount], t.dirty[:r.pageCount]
	for i, number := range r.numbers {
		if number <= r.pageCount {
			t.sums[number-1], t.dirty[number-1] = crc32.Checksum(r.pages(i, i+1), castagnoli), true
		}
	}
}

func (t *pageTable) dirtyPages() (numbers []uint32) {
	for i, dirty := range t.dirty {
		if dirty {
			numbers = append(numbers, uint32(i+1))
		}
	}
	return numbers
}

func (t *pageTable) markDirty(numbers []uint32) {
	for _, number := range numbers {
		if number > 0 && number <= uint32(len(t.dirty)) {
			t.dirty[number-1] = true
		}
	}
}

// An image is a local database file that is built from a log.
type image struct {
	pageTable
	file     *os.File
	cache    *cache           // gives way to the file; nil in an export
	position durable.Position // that the file matches; zero if unknown
	staging  bool             // a group is incomplete, and its records are in the staging file
}

// replayOptions returns callbacks that bring the image up to date. Its position is zero
// while they change it, and follows them otherwise, so an interrupted replay can resume.
func (m *image) replayOptions() durable.Options {
	var read durable.Position
	return durable.Options{
		Resume: m.position,
		Reset:  m.reset,
		Progress: func(p durable.Position) {
			read = p
			if p.Upload == 0 { // within a snapshot, p may be within a record
				m.position = p
			}
		},
		Restore: func(snapshot io.Reader) error { return m.restore(snapshot, &read) },
		Apply:   func(_ uint64, data []byte) error { return m.apply(data) },
	}
}

func (m *image) reset() error {
	err := m.dropStaged()
	*m = image{file: m.file, cache: m.cache}
	// Page 1 overwrites this byte. After a truncation to 0, ext4 would flush the file at its close.
	return cmp.Or(err, m.file.Truncate(1))
}

// restore applies a snapshot, or the part of it that the image lacks. read is the position
// after the bytes that were read from it.
func (m *image) restore(snapshot io.Reader, read *durable.Position) error {
	if m.staging {
		m.position = durable.Position{}
	}
	err := cmp.Or(m.dropStaged(), m.writeAll(snapshot, func(r *record) error {
		if err := m.checkDigest(r); err != nil {
			return err
		}
		m.position, m.base = *read, (baseline{})
		if r.isDigest() {
			m.base = baseline{read.SnapshotSeq, slices.Clone(m.sums)}
		}
		m.stored.SnapshotBytes += r.size()
		m.stored.Layers += int64(r.flags & flagFirst)
		return nil
	}))
	if err == nil {
		m.stored.LogBytes = 0
		clear(m.dirty)
	}
	return err
}

// apply replays a record of the log. A group that lacks its last record is never
// applied: its owner failed, and the next owner started another.
func (m *image) apply(data []byte) error {
	m.position = durable.Position{}
	m.stored.LogBytes += int64(len(data))
	r, err := parseRecord(data)
	switch {
	case err != nil:
		return err
	case r.flags&flagFirst == 0 && !m.staging:
		return damagedError("a group without its first record")
	case r.flags&flagFirst != 0:
		if err := m.dropStaged(); err != nil {
			return err
		}
	}
	if r.flags == flagFirst|flagLast {
		return m.write(r)
	}
	return m.stage(data, r.flags&flagLast != 0)
}

// makeRoom frees space for a write of n bytes.
func (m *image) makeRoom(n int64) {
	if m.cache != nil {
		m.cache.makeRoom(n)
	}
}

func (m *image) stagingPath() string { return m.file.Name() + ".staged" }

// stage sets a record aside. After the last of a group, it applies them all.
func (m *image) stage(data []byte, last bool) error {
	staged, err := os.OpenFile(m.stagingPath(), os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	m.staging = true
	m.makeRoom(int64(len(data)))
	if _, err = staged.Write(data); err != nil || !last {
		return cmp.Or(err, staged.Close())
	}
	return cmp.Or(m.writeAll(io.NewSectionReader(staged, 0, 1<<62), func(*record) error { return nil }), staged.Close(), m.dropStaged())
}

func (m *image) dropStaged() error {
	if !m.staging {
		return nil
	}
	m.staging = false
	if err := os.Remove(m.stagingPath()); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// writeAll applies a sequence of records, and then passes each to written.
func (m *image) writeAll(from io.Reader, written func(*record) error) error {
	for r := new(record); ; {
		if err := r.decode(from); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		if err := m.write(r); err != nil {
			return err
		}
		if err := written(r); err != nil {
			return err
		}
	}
}

func (m *image) write(r *record) error {
	m.position = durable.Position{}
	m.makeRoom(r.size())
	if len(m.sums) > 0 && r.pageSize != m.pageSize {
		return damagedError("records with different page sizes")
	}
	before := len(m.sums)
	m.update(r)
	for i, j := 0, 1; i < len(r.numbers); i, j = j, j+1 {
		if r.numbers[i] > r.pageCount {
			continue
		}
		for j < len(r.numbers) && r.numbers[j] == r.numbers[j-1]+1 && r.numbers[j] <= r.pageCount {
			j++ // consecutive pages share one write
		}
		if _, err := m.file.WriteAt(r.pages(i, j), m.offset(r.numbers[i])); err != nil {
			return err
		}
	}
	if len(m.sums) == before {
		return nil
	}
	return m.file.Truncate(m.size())
}

// scan rebuilds the checksums from the file, with no page marked as dirty.
func (m *image) scan(pageSize, pageCount int) error {
	m.pageSize, m.sums, m.dirty = pageSize, make([]uint32, 0, pageCount), make([]bool, pageCount)
	for buffer := make([]byte, min(pageCount, 64)*pageSize); len(m.sums) < pageCount; {
		pages := buffer[:min(len(buffer)/pageSize, pageCount-len(m.sums))*pageSize]
		if _, err := m.file.ReadAt(pages, m.size()); err != nil {
			return err
		}
		for page := range slices.Chunk(pages, pageSize) {
			m.sums = append(m.sums, crc32.Checksum(page, castagnoli))
		}
	}
	return nil
}

// readPage reads a page of the file. A page beyond its end is empty.
func (m *image) readPage(number uint32, page []byte) error {
	n, err := m.file.ReadAt(page, int64(number-1)*int64(len(page)))
	clear(page[n:])
	if err == io.EOF {
		return nil
	}
	return err
}
