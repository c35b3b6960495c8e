package migrate

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"example.com/tenure/internal/osfile"
)

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)

	errChecksum  = fmt.Errorf("%w: checksum mismatch", osfile.ErrDamaged)
	errTruncated = fmt.Errorf("%w: unexpected end of data", osfile.ErrDamaged)
)

// A cursor reads varints and byte strings. After an error it returns zero values.
type cursor struct {
	rest []byte
	err  error
}

func (c *cursor) number() uint64 {
	n, size := binary.Uvarint(c.rest)
	if size <= 0 {
		c.rest, c.err = nil, errTruncated
		return 0
	}
	c.rest = c.rest[size:]
	return n
}

func (c *cursor) bytes(n uint64) []byte {
	if n > uint64(len(c.rest)) {
		c.rest, c.err = nil, errTruncated
		return nil
	}
	b := c.rest[:n:n]
	c.rest = c.rest[n:]
	return b
}

func (c *cursor) text() []byte { return c.bytes(c.number()) }

// A rewriter copies an entry or a snapshot field by field. Both end with a CRC-32C.
type rewriter struct {
	cursor
	out []byte
}

func newRewriter(b []byte) (*rewriter, error) {
	end := len(b) - crc32.Size
	if end < 0 || crc32.Checksum(b[:end], castagnoli) != binary.LittleEndian.Uint32(b[end:]) {
		return nil, errChecksum
	}
	return &rewriter{cursor: cursor{rest: b[:end]}, out: make([]byte, 0, len(b))}, nil
}

func (r *rewriter) put(n uint64) { r.out = binary.AppendUvarint(r.out, n) }

func (r *rewriter) copyNumber() uint64 {
	n := r.number()
	r.put(n)
	return n
}

func (r *rewriter) copyBytes(n uint64) { r.out = append(r.out, r.bytes(n)...) }

// copyFields follows a layout with one letter per field: 'n' copies a number, 't' copies
// a text, and '0' inserts a field that format 1 lacks.
func (r *rewriter) copyFields(layout string) {
	for _, field := range layout {
		switch field {
		case 'n':
			r.copyNumber()
		case 't':
			r.copyBytes(r.copyNumber())
		case '0':
			r.put(0)
		}
	}
}

// finish copies what is left and appends the checksum.
func (r *rewriter) finish() ([]byte, error) {
	r.out = append(r.out, r.rest...)
	return binary.LittleEndian.AppendUint32(r.out, crc32.Checksum(r.out, castagnoli)), r.err
}
