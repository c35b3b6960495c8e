package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/osfile"
)

// logFiles stores Raft's log in numbered segment files, which are preallocated with zeros.
// Records of entries and deletions are appended and never changed, so a write takes one system
// call and one sync.
//
// After each sync, the segment's header is updated with the synced length. That update becomes
// durable with the next sync, or at Close. After a crash, everything up to that length is
// readable, and each sector of the following write is either complete or zero. An unreadable
// record is damage if it lies before that length, or if none of its sectors is missing.
// Otherwise it is an interrupted write that was never acknowledged, and it is erased. Only a
// loss of whole sectors from the last write before a crash looks the same.
type logFiles struct {
	folder string
	sync   func(*os.File) error

	writing sync.Mutex // serializes writes, and guards the following fields
	at      int        // end of the newest segment's records
	buf     []byte
	failed  error // of the first write that failed: nothing is written after it

	mu       sync.RWMutex
	segments []*segment // the oldest first
	stale    []uint64   // segments that an interrupted deletion left
	first    uint64     // index of the first entry
	places   []place    // of the entries
}

// A place is where an entry's record is.
type place struct{ segment, at, size uint32 }

const (
	segmentMagic = "tenure log, v1\n\x00"
	segmentSize  = 8 << 20
	maxFileBytes = 1 << 30 // of a file that is read whole; a segment grows only to hold one append

	// The first sector of a segment is its header, which identifies it. At headReach it has the
	// synced length, and whether another segment follows.
	segmentHead = sector
	headReach   = 64

	// A record begins with the length of its body, its complement, and a checksum of
	// the length, the place and the body. At least one byte behind it is not zero, so
	// that all its sectors have one.
	recordHead = 12

	sector = 512 // which a disk writes whole or not at all
)

// The kinds of records.
const (
	recordEntry   = 'e'
	recordDeleted = 'd' // entries from one index to another
)

// openLog opens the log in a folder.
func openLog(folder string) (_ *logFiles, err error) {
	l := &logFiles{folder: folder, sync: syncData}
	defer func() {
		if err != nil {
			l.closeFiles()
		}
	}()
	numbers, err := segmentNumbers(folder)
	if err != nil {
		return nil, err
	}
	if len(numbers) == 0 {
		return nil, &DamageError{Name: folder, What: "its files are missing"}
	}
	// Segments are deleted oldest first, but a crash can reorder the deletions. If a needed
	// segment is missing, there is a gap between the snapshot and the log.
	oldest := len(numbers) - 1
	for oldest > 0 && numbers[oldest-1] == numbers[oldest]-1 {
		oldest--
	}
	l.stale, numbers = numbers[:oldest], numbers[oldest:]
	for i, number := range numbers {
		follows := i+1 < len(numbers)
		ended, err := l.load(number)
		if err != nil {
			return nil, err
		}
		path := segmentPath(folder, number)
		switch {
		case ended && !follows:
			return nil, &DamageError{Name: path, What: "the file after it is missing"}
		case !ended && follows && (i+2 < len(numbers) || hasRecords(segmentPath(folder, number+1))):
			return nil, &DamageError{Name: path, What: "it does not say that there is another one"}
		case !ended && follows: // which was being made
			return l, os.Remove(segmentPath(folder, number+1))
		}
	}
	return l, nil
}

// load opens a segment and reads its records. It returns whether it has ended, and
// another one follows.
func (l *logFiles) load(number uint64) (ended bool, err error) {
	path := segmentPath(l.folder, number)
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return false, fmt.Errorf("%s: can't be opened: %w", path, err)
	}
	s := &segment{number: number, file: file}
	l.segments = append(l.segments, s)
	b, err := osfile.ReadFile(path, maxFileBytes)
	if err != nil {
		return false, fmt.Errorf("%s: can't be read: %w", path, err)
	}
	damaged := func(format string, args ...any) error {
		return &DamageError{Name: path, What: fmt.Sprintf(format, args...)}
	}
	s.size = len(b)
	if len(b) < segmentHead || !bytes.HasPrefix(b, encodeHead(number, len(b))) {
		return false, damaged("invalid header, or it was cut short")
	}
	reach, ended := int(binary.BigEndian.Uint64(b[headReach:])), b[headReach+8] != 0
	if !bytes.HasPrefix(b[headReach:], encodeReach(number, reach, ended)) || reach > len(b) {
		return false, damaged("what it says of its end is not as it was written")
	}
	l.at = segmentHead
	for {
		body, end, whole := readRecord(b, number, l.at)
		if !whole {
			break
		}
		if err := l.replay(body, place{uint32(number), uint32(l.at), uint32(end - l.at)}); err != nil {
			return false, damaged("at byte %d: %v", l.at, err)
		}
		l.at = end
	}
	if l.at < reach {
		return false, damaged("it can't be read at byte %d, and was written up to byte %d", l.at, reach)
	}
	end, whole := endOfWrite(b, l.at)
	switch {
	case end == l.at:
		return ended, nil
	case whole || ended:
		return false, damaged("it can't be read at byte %d, though all of it was written", l.at)
	}
	_, err = file.WriteAt(make([]byte, end-l.at), int64(l.at))
	if err = errors.Join(err, l.sync(file)); err != nil {
		return false, fmt.Errorf("%s: cannot erase a torn write: %w", path, err)
	}
	return false, nil
}

// endOfWrite returns the end of the unreadable data at an offset, and whether all of its
// sectors are present.
func endOfWrite(b []byte, at int) (end int, whole bool) {
	end = at + len(trimZeros(b[at:]))
	if size, ok := recordSize(b, at); ok {
		end = max(end, min(len(b), recordEnd(at, size)))
	}
	for from := at; from < end; {
		to := min(end, from-from%sector+sector)
		if len(bytes.Trim(b[from:to], "\x00")) == 0 {
			return end, false
		}
		from = to
	}
	return end, true
}

// trimZeros returns b without its trailing zeros. A new segment has megabytes of them,
// so it compares whole sectors before single bytes.
func trimZeros(b []byte) []byte {
	var zeros [sector]byte
	for bytes.HasSuffix(b, zeros[:]) {
		b = b[:len(b)-sector]
	}
	return bytes.TrimRight(b, "\x00")
}

// replay applies a record.
func (l *logFiles) replay(body []byte, at place) error {
	switch {
	case body[0] == recordEntry:
		var entry raft.Log
		if err := decodeEntry(body, &entry); err != nil {
			return err
		}
		if last := l.last(); last != 0 && entry.Index != last+1 {
			return fmt.Errorf("entry %d follows entry %d", entry.Index, last)
		}
		l.add(entry.Index, at)
	case body[0] == recordDeleted && len(body) == 1+2*8:
		l.forget(binary.BigEndian.Uint64(body[1:]), binary.BigEndian.Uint64(body[9:]))
	default:
		return fmt.Errorf("a record is of an unknown kind, %q", body[0])
	}
	return nil
}

func (l *logFiles) last() uint64 {
	if len(l.places) == 0 {
		return 0
	}
	return l.first + uint64(len(l.places)) - 1
}

func (l *logFiles) add(index uint64, at place) {
	if len(l.places) == 0 {
		l.first = index
	}
	l.places = append(l.places, at)
}

// forget drops entries at either end of the log.
func (l *logFiles) forget(from, to uint64) {
	last := l.last()
	if last == 0 || from > last || to < l.first {
		return
	}
	if from > l.first {
		l.places = l.places[:from-l.first]
		return
	}
	l.places = slices.Clone(l.places[min(to, last)-l.first+1:])
	l.first = to + 1
}

func (l *logFiles) FirstIndex() (uint64, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if len(l.places) == 0 {
		return 0, nil
	}
	return l.first, nil
}

func (l *logFiles) LastIndex() (uint64, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.last(), nil
}

func (l *logFiles) GetLog(index uint64, entry *raft.Log) error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if last := l.last(); last == 0 || index < l.first || index > last {
		return raft.ErrLogNotFound
	}
	at := l.places[index-l.first]
	s := l.segments[uint64(at.segment)-l.segments[0].number]
	b := make([]byte, at.size)
	if _, err := s.file.ReadAt(b, int64(at.at)); err != nil {
		return err
	}
	body, whole := checkRecord(b, s.number, int(at.at))
	if !whole {
		return &DamageError{Name: s.file.Name(), What: fmt.Sprintf("entry %d, at byte %d, is not as it was written", index, at.at)}
	}
	return decodeEntry(body, entry)
}

func (l *logFiles) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

func (l *logFiles) StoreLogs(entries []*raft.Log) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	size := 0
	for _, entry := range entries {
		size += recordEnd(0, entryHead+len(entry.Extensions)+len(entry.Data))
	}
	if err := l.makeRoom(size); err != nil {
		return err
	}
	newest := l.newest()
	places := make([]place, len(entries))
	for i, entry := range entries {
		at := l.at + len(l.buf)
		l.record(recordEntry, func(b []byte) []byte { return appendEntry(b, entry) })
		places[i] = place{uint32(newest.number), uint32(at), uint32(l.at + len(l.buf) - at)}
	}
	if err := l.write(true); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, entry := range entries {
		l.add(entry.Index, places[i])
	}
	return nil
}

// DeleteRange implements raft.LogStore, at either end of the log. What is deleted
// at the front may be back after a crash; nothing depends on that.
func (l *logFiles) DeleteRange(from, to uint64) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	if err := l.makeRoom(recordEnd(0, 1+2*8)); err != nil {
		return err
	}
	l.record(recordDeleted, func(b []byte) []byte {
		return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, from), to)
	})
	if err := l.write(to >= l.last()); err != nil {
		return err
	}
	l.mu.Lock()
	l.forget(from, to)
	needed := l.newest().number
	if len(l.places) > 0 {
		needed = uint64(l.places[0].segment)
	}
	unneeded := needed - l.segments[0].number
	old := l.segments[:unneeded]
	l.segments = slices.Clone(l.segments[unneeded:])
	l.mu.Unlock()

	for _, s := range old {
		l.stale = append(l.stale, s.number)
		if err := s.file.Close(); err != nil {
			return err
		}
	}
	for ; len(l.stale) > 0; l.stale = l.stale[1:] {
		if err := os.Remove(segmentPath(l.folder, l.stale[0])); err != nil {
			return err
		}
	}
	return nil
}

// Close makes the log's length durable and closes it.
func (l *logFiles) Close() error {
	l.writing.Lock()
	defer l.writing.Unlock()
	var err error
	if l.failed == nil {
		err = l.syncReach(false)
	}
	l.failed = ErrClosed
	return errors.Join(err, l.closeFiles())
}

func (l *logFiles) closeFiles() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	var errs []error
	for _, s := range l.segments {
		errs = append(errs, s.file.Close())
	}
	return errors.Join(errs...)
}

// newest returns the segment that is written to.
func (l *logFiles) newest() *segment { return l.segments[len(l.segments)-1] }

// record adds a record to the write that is being made.
func (l *logFiles) record(kind byte, content func(b []byte) []byte) {
	start := len(l.buf)
	l.buf = content(append(append(l.buf, make([]byte, recordHead)...), kind))
	size := len(l.buf) - start - recordHead
	binary.BigEndian.PutUint32(l.buf[start:], uint32(size))
	binary.BigEndian.PutUint32(l.buf[start+4:], ^uint32(size))
	binary.BigEndian.PutUint32(l.buf[start+8:], sumRecord(l.buf[start:], l.newest().number, l.at+start))
	for end := recordEnd(start, size); len(l.buf) < end; {
		l.buf = append(l.buf, 0xFF)
	}
}

// write writes the records, and syncs them unless they may be lost.
func (l *logFiles) write(sync bool) (err error) {
	defer func() { l.failed = err }()
	newest := l.newest()
	if _, err := newest.file.WriteAt(l.buf, int64(l.at)); err != nil {
		return err
	}
	l.at += len(l.buf)
	if l.buf = l.buf[:0]; cap(l.buf) > 1<<20 {
		l.buf = nil
	}
	if !sync {
		return nil
	}
	if err := l.sync(newest.file); err != nil {
		return err
	}
	return l.reach(false)
}

// reach records in the newest segment's header that all records are synced, and whether another
// segment follows.
func (l *logFiles) reach(ended bool) error {
	newest := l.newest()
	_, err := newest.file.WriteAt(encodeReach(newest.number, l.at, ended), headReach)
	return err
}

// syncReach is reach for records that may be unsynced, such as a deletion. They must be
// on disk before the head refers to them, or a power cut would look like damage.
func (l *logFiles) syncReach(ended bool) error {
	file := l.newest().file
	if err := l.sync(file); err != nil {
		return err
	}
	return errors.Join(l.reach(ended), l.sync(file))
}

// makeRoom starts a new segment if the given bytes do not fit into the newest one.
func (l *logFiles) makeRoom(size int) error {
	if l.failed != nil {
		return l.failed
	}
	newest := l.newest()
	if l.at+size <= newest.size {
		return nil
	}
	room := max(segmentSize, segmentHead+size)
	next, err := makeSegment(l.folder, newest.number+1, room)
	for isLackOfFiles(err) { // the disk is healthy, and the embedding program may be the cause
		time.Sleep(awaitFile)
		next, err = makeSegment(l.folder, newest.number+1, room)
	}
	if err != nil {
		return err
	}
	if l.failed = l.syncReach(true); l.failed != nil {
		return errors.Join(l.failed, next.file.Close())
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.segments = append(l.segments, next)
	l.at = segmentHead
	return nil
}

// awaitFile is the pause between two attempts to get a file descriptor.
const awaitFile = 20 * time.Millisecond

func isLackOfFiles(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}
