package migrate

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/osfile"
)

// walMark is the only entry in raft.db if the log is in hashicorp/raft-wal segments.
const walMark = "the log of this node is in the folder wal: open it with raftwal.Storage"

// A segment is a header followed by batches of frames. A frame starts with its kind and
// its length, 4 bytes each in little endian, and is padded to 8 bytes. A commit frame
// ends a batch and has the batch's CRC-32C instead of a length.
const (
	segmentHeader = 32
	frameHeader   = 8
	sectorSize    = 512

	entryFrame  = 1
	indexFrame  = 2
	commitFrame = 3
)

// segmentInfo describes a segment. Entries outside MinIndex and MaxIndex were deleted.
// Only a sealed segment has a MaxIndex.
type segmentInfo struct {
	ID, BaseIndex, MinIndex, MaxIndex uint64
	SealTime                          time.Time
}

func readWAL(dir string) ([]*raft.Log, error) {
	b, err := osfile.ReadFile(filepath.Join(dir, "segments.json"), maxFileBytes)
	if err != nil {
		return nil, err
	}
	sum, content, _ := bytes.Cut(b, []byte("\n"))
	if string(sum) != fmt.Sprintf("%08x", crc32.Checksum(content, castagnoli)) {
		return nil, fmt.Errorf("segments.json: %w", errChecksum)
	}
	var list struct{ Segments []segmentInfo }
	if err := json.Unmarshal(content, &list); err != nil {
		return nil, fmt.Errorf("segments.json: %w", err)
	}
	var log []*raft.Log
	for _, info := range list.Segments {
		name := fmt.Sprintf("%020d-%016x.wal", info.BaseIndex, info.ID)
		b, err := osfile.ReadFile(filepath.Join(dir, name), maxFileBytes)
		if errors.Is(err, fs.ErrNotExist) && info.SealTime.IsZero() {
			continue // listed, but not created yet
		}
		if err != nil {
			return nil, err
		}
		entries, err := readSegment(b, info)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		log = append(log, entries...)
	}
	return log, nil
}

func readSegment(b []byte, info segmentInfo) ([]*raft.Log, error) {
	var entries []*raft.Log
	sealed := !info.SealTime.IsZero()
	for at, index := 0, info.BaseIndex; !sealed || index <= info.MaxIndex; {
		payloads, end, committed := readBatch(b, at)
		if !committed {
			if sealed || !tornWrite(b, at, end) {
				return nil, fmt.Errorf("batch at byte %d: %w", at, errChecksum)
			}
			break
		}
		for _, payload := range payloads {
			c := cursor{rest: payload}
			entry := &raft.Log{Index: c.number(), Term: c.number(), Type: raft.LogType(c.number()), Data: c.text(), Extensions: c.text()}
			if c.err != nil || entry.Index != index || entry.AppendedAt.UnmarshalBinary(c.rest) != nil {
				return nil, fmt.Errorf("entry %d is malformed", index)
			}
			if index >= info.MinIndex && (!sealed || index <= info.MaxIndex) {
				entries = append(entries, entry)
			}
			index++
		}
		at = end
	}
	return entries, nil
}

// readBatch returns the entries of the batch at from and the end of the last frame header
// that it read. That end is beyond the file if the file is too short for the batch.
func readBatch(b []byte, from int) (payloads [][]byte, end int, committed bool) {
	for at := max(from, segmentHeader); at+frameHeader <= len(b); {
		kind, size := binary.LittleEndian.Uint32(b[at:]), binary.LittleEndian.Uint32(b[at+4:])
		end = at + frameHeader
		if kind != entryFrame && kind != indexFrame {
			return payloads, end, kind == commitFrame && at > from && crc32.Checksum(b[from:at], castagnoli) == size
		}
		if uint64(size) > uint64(len(b)-end) {
			break
		}
		if kind == entryFrame {
			payloads = append(payloads, b[end:end+int(size)])
		}
		at = end + (int(size)+frameHeader-1)/frameHeader*frameHeader
	}
	return nil, len(b) + 1, false
}

// tornWrite reports whether the unreadable batch b[from:end] can be a write that a crash
// interrupted: no committed batch follows, and one of its sectors was never written.
func tornWrite(b []byte, from, end int) bool {
	for at := from + frameHeader; at < len(b); at += frameHeader {
		if b[at] == 0 {
			continue
		}
		if _, _, committed := readBatch(b, at); committed {
			return false
		}
	}
	if end > len(b) {
		return true
	}
	for from < end {
		next := min((from/sectorSize+1)*sectorSize, len(b))
		if len(bytes.TrimLeft(b[from:next], "\x00")) == 0 {
			return true
		}
		from = next
	}
	return false
}
