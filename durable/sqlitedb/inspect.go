package sqlitedb

import (
	"encoding/binary"
	"errors"
	"os"
	"time"
	"unicode/utf16"

	"example.com/tenure/internal/sqlitehook"
)

// Offsets in the header of a database file.
const (
	reservedBytesOffset = 20
	encodingOffset      = 56
	userVersionOffset   = 60
)

// Columns of sqlite_schema, and of _tenure_jobs in app/README.md.
const (
	schemaName, schemaRoot = 1, 3
	jobName, jobDue        = 1, 4
)

func init() { sqlitehook.Inspect = inspect }

func inspect(path string, now time.Time) (s sqlitehook.Summary, err error) {
	file, err := os.Open(path)
	if err != nil {
		return s, err
	}
	defer file.Close()
	t, err := newTableReader(file)
	if err != nil {
		return s, err
	}
	roots := make(map[string]uint32)
	err = t.each(1, func(r row) { roots[t.text(r.column(schemaName))] = uint32(integer(r.column(schemaRoot))) })
	if err != nil {
		return s, err
	}
	s.Migrations = int64(int32(be.Uint32(t.header[userVersionOffset:])))
	err = t.each(roots["_tenure_migrations"], func(r row) { s.Migrations = max(s.Migrations, r.id) })
	if err != nil {
		return s, err
	}
	s.DueJobs = make(map[string]int)
	return s, t.each(roots["_tenure_jobs"], func(r row) {
		if integer(r.column(jobDue)) <= now.UnixMilli() {
			s.DueJobs[t.text(r.column(jobName))]++
		}
	})
}

// A tableReader reads each table of a checked database file at most once.
type tableReader struct {
	checker
	header [fileHeaderBytes]byte
}

func newTableReader(file *os.File) (*tableReader, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	pageSize, pageCount, err := checkFile(file, info.Size())
	if err != nil {
		return nil, err
	}
	t := new(tableReader)
	_, err = file.ReadAt(t.header[:], 0)
	t.checker = checker{file: file, pageSize: pageSize, usable: pageSize - int(t.header[reservedBytesOffset]), used: make([]bool, pageCount)}
	return t, err
}

// each passes the rows below a page to f, in no particular order. Root 0 has none.
func (t *tableReader) each(root uint32, f func(row)) error {
	if root == 0 {
		return nil
	}
	for pending := []uint32{root}; len(pending) > 0; pending = pending[1:] {
		page, err := t.read(pending[0], nil)
		if err != nil {
			return err
		}
		header := page
		if pending[0] == 1 {
			header = page[fileHeaderBytes:]
		}
		kind, count := header[0], int(be.Uint16(header[3:]))
		switch kind {
		case tableInterior:
			pending = append(pending, be.Uint32(header[8:]))
			for i := range count {
				pending = append(pending, be.Uint32(page[be.Uint16(header[12+2*i:]):]))
			}
		case tableLeaf:
			for i := range count {
				r, err := t.row(page, int(be.Uint16(header[8+2*i:])))
				if err != nil {
					return err
				}
				f(r)
			}
		default:
			return errors.New("a table of Tenure has no row IDs")
		}
	}
	return nil
}

// A row is a record in SQLite's format.
type row struct {
	id     int64
	record []byte
}

func (t *tableReader) row(page []byte, at int) (row, error) {
	_, width := varint(page[at:])
	id, _ := varint(page[at+width:])
	record, err := t.payload(page, at, tableLeaf, true)
	return row{int64(id), record}, err
}

// column returns the bytes of a value, or nil if the row lacks it.
func (r row) column(index int) (value []byte) {
	start, at := varint(r.record)
	for range index + 1 {
		serial, width := varint(r.record[at:])
		size := valueBytes(serial)
		if width == 0 || start > uint64(len(r.record)) || size > uint64(len(r.record))-start {
			return nil
		}
		value = r.record[start : start+size]
		if serial == 9 { // the constant 1
			value = []byte{1}
		}
		at += width
		start += size
	}
	return value
}

func valueBytes(serial uint64) uint64 {
	if serial >= 12 {
		return (serial - 12) / 2
	}
	return [12]uint64{0, 1, 2, 3, 4, 6, 8, 8}[serial]
}

// integer decodes a value that is not negative.
func integer(value []byte) (n int64) {
	for _, b := range value {
		n = n<<8 | int64(b)
	}
	return n
}

func (t *tableReader) text(value []byte) string {
	var order binary.ByteOrder
	switch be.Uint32(t.header[encodingOffset:]) {
	case 2:
		order = binary.LittleEndian
	case 3:
		order = binary.BigEndian
	default:
		return string(value)
	}
	units := make([]uint16, len(value)/2)
	_, _ = binary.Decode(value, order, units) // cannot fail for this length
	return string(utf16.Decode(units))
}
