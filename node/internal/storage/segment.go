package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/osfile"
)

// A segment is an open file of the log.
type segment struct {
	number uint64
	file   *os.File
	size   int
}

// makeSegment durably creates an empty segment.
func makeSegment(folder string, number uint64, size int) (*segment, error) {
	path := segmentPath(folder, number)
	file, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("%s: cannot be created: %w", path, err)
	}
	err = allocate(file, int64(size))
	if err == nil {
		_, err = file.WriteAt(encodeHead(number, size), 0)
	}
	if err == nil {
		_, err = file.WriteAt(encodeReach(number, segmentHead, false), headReach)
	}
	if err == nil {
		err = file.Sync()
	}
	if err == nil {
		err = SyncFolder(folder)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: cannot be created: %w", path, err), file.Close(), os.Remove(path))
	}
	return &segment{number, file, size}, nil
}

// writeZeros makes a file of zeros, where the system can't reserve them.
func writeZeros(file *os.File, size int64) error {
	zeros := make([]byte, 1<<20)
	for at := int64(0); at < size; at += int64(len(zeros)) {
		if _, err := file.WriteAt(zeros[:min(size-at, int64(len(zeros)))], at); err != nil {
			return err
		}
	}
	return nil
}

func encodeHead(number uint64, size int) []byte {
	b := binary.BigEndian.AppendUint64([]byte(segmentMagic), number)
	return appendSum(binary.BigEndian.AppendUint64(b, uint64(size)))
}

// encodeReach encodes how far a segment was synced, and whether another follows.
func encodeReach(number uint64, at int, ended bool) []byte {
	b := append(binary.BigEndian.AppendUint64(nil, uint64(at)), 0)
	if ended {
		b[8] = 1
	}
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(binary.BigEndian.AppendUint64(b[:len(b):len(b)], number), castagnoli))
}

const segmentSuffix = ".log"

func segmentPath(folder string, number uint64) string {
	return filepath.Join(folder, fmt.Sprintf("%08d%s", number, segmentSuffix))
}

// segmentNumbers returns the numbers of the segments in a folder in order, none
// if there is no folder.
func segmentNumbers(folder string) ([]uint64, error) {
	entries, err := os.ReadDir(folder)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s: can't be listed: %w", folder, err)
	}
	var numbers []uint64
	for _, entry := range entries {
		name, isSegment := strings.CutSuffix(entry.Name(), segmentSuffix)
		if number, err := strconv.ParseUint(name, 10, 32); isSegment && err == nil {
			numbers = append(numbers, number)
		}
	}
	slices.Sort(numbers)
	return numbers, nil
}

// hasRecords says whether anything was written to a segment after it was made.
func hasRecords(path string) bool {
	b, err := osfile.ReadFile(path, maxFileBytes)
	return err != nil || slices.ContainsFunc(b[min(len(b), segmentHead):], func(c byte) bool { return c != 0 })
}

// recordEnd returns the end of the record at an offset.
func recordEnd(at, size int) int { return (at + recordHead + size + 8) / 8 * 8 }

// sumRecord returns the checksum of a record's length, position and body.
func sumRecord(b []byte, number uint64, at int) uint32 {
	var place [16]byte
	binary.BigEndian.PutUint64(place[:], number)
	binary.BigEndian.PutUint64(place[8:], uint64(at))
	sum := crc32.Update(crc32.Checksum(place[:], castagnoli), castagnoli, b[:4])
	return crc32.Update(sum, castagnoli, b[recordHead:])
}

// recordSize returns the length of the body of the record at a byte of a segment.
func recordSize(b []byte, at int) (size int, ok bool) {
	if at+recordHead > len(b) {
		return 0, false
	}
	length := binary.BigEndian.Uint32(b[at:])
	return int(length), length > 0 && length == ^binary.BigEndian.Uint32(b[at+4:])
}

// readRecord reads the record at a byte of a segment, if it is whole.
func readRecord(b []byte, number uint64, at int) (body []byte, end int, whole bool) {
	size, ok := recordSize(b, at)
	if end = recordEnd(at, size); !ok || end > len(b) {
		return nil, 0, false
	}
	body, whole = checkRecord(b[at:end], number, at)
	return body, end, whole
}

// checkRecord returns the body of the record that is all of b, if it is whole.
func checkRecord(b []byte, number uint64, at int) (body []byte, whole bool) {
	size, ok := recordSize(b, 0)
	if !ok || recordHead+size > len(b) || binary.BigEndian.Uint32(b[8:]) != sumRecord(b[:recordHead+size], number, at) {
		return nil, false
	}
	return b[recordHead : recordHead+size], true
}

// entryHead is the length of an entry's record without its extensions and data:
// kind, type, index, term, time of the append, length of the extensions.
const entryHead = 1 + 1 + 8 + 8 + 8 + 4

func appendEntry(b []byte, entry *raft.Log) []byte {
	appended := int64(0)
	if !entry.AppendedAt.IsZero() {
		appended = entry.AppendedAt.UnixNano()
	}
	b = append(b, byte(entry.Type))
	b = binary.BigEndian.AppendUint64(b, entry.Index)
	b = binary.BigEndian.AppendUint64(b, entry.Term)
	b = binary.BigEndian.AppendUint64(b, uint64(appended))
	b = binary.BigEndian.AppendUint32(b, uint32(len(entry.Extensions)))
	return append(append(b, entry.Extensions...), entry.Data...)
}

func decodeEntry(body []byte, entry *raft.Log) error {
	if len(body) < entryHead || body[0] != recordEntry {
		return errors.New("the record is no entry")
	}
	*entry = raft.Log{
		Type: raft.LogType(body[1]), Index: binary.BigEndian.Uint64(body[2:]), Term: binary.BigEndian.Uint64(body[10:]),
	}
	if appended := int64(binary.BigEndian.Uint64(body[18:])); appended != 0 {
		entry.AppendedAt = time.Unix(0, appended)
	}
	extensions, rest := int(binary.BigEndian.Uint32(body[26:])), body[entryHead:]
	if extensions > len(rest) {
		return errors.New("the entry is cut short")
	}
	entry.Extensions, entry.Data = rest[:extensions:extensions], rest[extensions:]
	return nil
}
