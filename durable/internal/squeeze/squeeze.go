// Package squeeze compresses the objects of a history with DEFLATE.
//
// A history repeats whole pages with small changes, usually further apart than DEFLATE's
// window of 32 KiB. So a first pass replaces long repetitions with copies:
//
//	compressed = size DEFLATE(steps-length step* literals)
//	step       = literal-length copy-length distance
//
// A step appends literals, and then copies bytes that start distance bytes before the end.
// A distance of 0 repeats the last one. The remaining literals follow the last step. All
// numbers are unsigned varints.
package squeeze

import (
	"bytes"
	"compress/flate"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"
)

const (
	blockBytes  = 16 // what the table hashes
	minNewCopy  = 32 // DEFLATE handles shorter repetitions better
	minSameCopy = 8  // at the last distance
	tableBits   = 16
)

var errInvalid = errors.New("invalid compressed data")

// A compressor holds the memory that consecutive calls of Compress share.
type compressor struct {
	table           [1 << tableBits]uint32 // the latest position of a block, by its hash
	steps, literals []byte
	deflate         *flate.Writer
}

var compressors = sync.Pool{New: func() any {
	deflate, _ := flate.NewWriter(nil, flate.BestSpeed) // the level is valid
	return &compressor{deflate: deflate}
}}

// Compress returns the compressed form of data, which may be longer than data.
func Compress(data []byte) []byte {
	c := compressors.Get().(*compressor)
	defer compressors.Put(c)
	c.findCopies(data)

	out := bytes.NewBuffer(binary.AppendUvarint(nil, uint64(len(data))))
	c.deflate.Reset(out)
	// Writing to a buffer cannot fail. The flush gives the literals their own Huffman codes.
	_, _ = c.deflate.Write(binary.AppendUvarint(nil, uint64(len(c.steps))))
	_, _ = c.deflate.Write(c.steps)
	_ = c.deflate.Flush()
	_, _ = c.deflate.Write(c.literals)
	_ = c.deflate.Close()
	return out.Bytes()
}

func hash(block []byte) uint64 {
	const prime = 0x9e3779b185ebca87
	low, high := binary.LittleEndian.Uint64(block), binary.LittleEndian.Uint64(block[8:])
	return (low*prime + high) * prime >> (64 - tableBits)
}

// findCopies divides data into c.steps and c.literals.
func (c *compressor) findCopies(data []byte) {
	clear(c.table[:])
	c.steps, c.literals = c.steps[:0], c.literals[:0]
	var done, indexed, lastDistance int
	for at := 1; at+blockBytes <= len(data); at++ {
		for ; indexed < at; indexed += blockBytes {
			c.table[hash(data[indexed:])] = uint32(indexed)
		}
		distance, shortest := lastDistance, minSameCopy
		if distance == 0 || !repeats(data, at, distance) {
			distance, shortest = at-int(c.table[hash(data[at:])]), minNewCopy
			if !repeats(data, at, distance) {
				continue
			}
		}
		start, end := extend(data, at, distance, done)
		if end-start < shortest {
			continue
		}
		c.literals = append(c.literals, data[done:start]...)
		c.steps = binary.AppendUvarint(c.steps, uint64(start-done))
		c.steps = binary.AppendUvarint(c.steps, uint64(end-start))
		if distance == lastDistance {
			c.steps = append(c.steps, 0)
		} else {
			c.steps = binary.AppendUvarint(c.steps, uint64(distance))
		}
		lastDistance = distance
		done = end
		at = end - 1
	}
	c.literals = append(c.literals, data[done:]...)
}

// repeats reports whether the 8 bytes at a position also occur distance bytes earlier.
func repeats(data []byte, at, distance int) bool {
	return binary.LittleEndian.Uint64(data[at:]) == binary.LittleEndian.Uint64(data[at-distance:])
}

// extend returns the longest range around at, from earliest on, that repeats earlier bytes.
func extend(data []byte, at, distance, earliest int) (start, end int) {
	start, end = at, at
	for start > max(earliest, distance) && data[start-1] == data[start-1-distance] {
		start--
	}
	for end+8 <= len(data) && repeats(data, end, distance) {
		end += 8
	}
	for end < len(data) && data[end] == data[end-distance] {
		end++
	}
	return start, end
}

// Decompress reverses Compress. It refuses data that would exceed limit bytes, and allocates
// no more than a small multiple of the limit for any input.
func Decompress(compressed []byte, limit int) ([]byte, error) {
	size, n := binary.Uvarint(compressed)
	if n <= 0 {
		return nil, errInvalid
	}
	if size > uint64(limit) {
		return nil, fmt.Errorf("it would decompress to %d bytes, and the limit is %d", size, limit)
	}
	// A step is shorter than twice the bytes that it produces.
	inflated, err := io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(compressed[n:])), 2*int64(size)+1))
	if err != nil {
		return nil, fmt.Errorf("%w: %v", errInvalid, err)
	}
	stepBytes, n := binary.Uvarint(inflated)
	if n <= 0 || stepBytes > uint64(len(inflated)-n) {
		return nil, errInvalid
	}
	inflated = inflated[n:]
	return expand(inflated[:stepBytes], inflated[stepBytes:], size)
}

// expand applies the steps, which must produce exactly size bytes.
func expand(steps, literals []byte, size uint64) ([]byte, error) {
	data := make([]byte, 0, size)
	var distance uint64
	for r := bytes.NewReader(steps); r.Len() > 0; {
		literal, err1 := binary.ReadUvarint(r)
		length, err2 := binary.ReadUvarint(r)
		newDistance, err3 := binary.ReadUvarint(r)
		if errors.Join(err1, err2, err3) != nil || literal > uint64(len(literals)) {
			return nil, errInvalid
		}
		data = append(data, literals[:literal]...)
		literals = literals[literal:]
		if newDistance != 0 {
			distance = newDistance
		}
		if distance == 0 || distance > uint64(len(data)) || length > size || uint64(len(data))+length > size {
			return nil, errInvalid
		}
		// A copy can overlap its own output.
		for from, end := len(data)-int(distance), len(data)+int(length); len(data) < end; {
			data = append(data, data[from:min(len(data), from+end-len(data))]...)
		}
	}
	if uint64(len(data)+len(literals)) != size {
		return nil, errInvalid
	}
	return append(data, literals...), nil
}
