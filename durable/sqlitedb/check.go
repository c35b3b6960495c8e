package sqlitedb

import (
	"errors"
	"fmt"
	"io"
)

// The kinds of B-tree pages.
const (
	indexInterior = 2
	tableInterior = 5
	indexLeaf     = 10
	tableLeaf     = 13
)

// A checker verifies the structure of a database file: each reference leads to a page
// of the right kind, and no page has two. It does not compare rows with their indexes.
type checker struct {
	file             io.ReaderAt
	pageSize, usable int
	used             []bool
	roots            []uint32 // that the schema names
}

// checkFile verifies a database file and returns its dimensions.
func checkFile(file io.ReaderAt, size int64) (pageSize, pageCount int, err error) {
	var h [fileHeaderBytes]byte
	if _, err := file.ReadAt(h[:], 0); err != nil || string(h[:len(fileMagic)]) != fileMagic {
		return 0, 0, errors.New("it has no SQLite header")
	}
	pageSize = int(h[16])<<8 | int(h[17])<<16
	c := checker{file: file, pageSize: pageSize, usable: pageSize - int(h[20])}
	if !validPageSize(pageSize) || c.usable < 480 || h[18] > 2 || h[19] > 2 || string(h[21:24]) != "\x40\x20\x20" || be.Uint32(h[44:]) > 4 {
		return 0, 0, errors.New("its header is invalid")
	}
	pages := (size + int64(pageSize) - 1) / int64(pageSize)
	if stated := be.Uint32(h[28:]); stated != 0 && be.Uint32(h[24:]) == be.Uint32(h[92:]) {
		pages = int64(stated)
	}
	if want := pages * int64(pageSize); size < want || pages > maxPages {
		return 0, 0, fmt.Errorf("it has %d bytes instead of %d", size, want)
	}
	c.used = make([]bool, pages)
	err = c.tree(1)
	for i := 0; err == nil && i < len(c.roots); i++ {
		err = c.tree(c.roots[i])
	}
	if err == nil {
		err = c.freelist(be.Uint32(h[32:]), be.Uint32(h[36:]))
	}
	return pageSize, len(c.used), err
}

func (c *checker) claim(number uint32) error {
	if number == 0 || number > uint32(len(c.used)) || c.used[number-1] {
		return fmt.Errorf("a reference to page %d is invalid", number)
	}
	c.used[number-1] = true
	return nil
}

// read claims a page. The buffer has spare zeros, so that a cell's header can be parsed
// before its bounds are checked.
func (c *checker) read(number uint32, buffer []byte) ([]byte, error) {
	if err := c.claim(number); err != nil {
		return nil, err
	}
	if buffer == nil {
		buffer = make([]byte, c.usable+32)
	}
	_, err := c.file.ReadAt(buffer[:c.usable], int64(number-1)*int64(c.pageSize))
	return buffer, err
}

func (c *checker) tree(root uint32) (err error) {
	var page []byte
	for pending := []uint32{root}; len(pending) > 0; {
		number := pending[len(pending)-1]
		if page, err = c.read(number, page); err != nil {
			return err
		}
		if pending, err = c.cells(page, number, root == 1, pending[:len(pending)-1]); err != nil {
			return fmt.Errorf("page %d: %w", number, err)
		}
	}
	return nil
}

// cells checks a B-tree page and appends its children to pending.
func (c *checker) cells(page []byte, number uint32, schema bool, pending []uint32) ([]uint32, error) {
	start := 0
	if number == 1 {
		start = fileHeaderBytes
	}
	kind, count, pointers := page[start], int(be.Uint16(page[start+3:])), start+8
	interior := kind == indexInterior || kind == tableInterior
	if interior {
		pending, pointers = append(pending, be.Uint32(page[pointers:])), pointers+4
	}
	if !interior && kind != indexLeaf && kind != tableLeaf || pointers+2*count > c.usable {
		return nil, errors.New("it is not a B-tree page")
	}
	for i := range count {
		at := int(be.Uint16(page[pointers+2*i:]))
		if at < pointers+2*count || at >= c.usable {
			return nil, errors.New("a cell is out of bounds")
		}
		if interior {
			pending, at = append(pending, be.Uint32(page[at:])), at+4
		}
		if kind == tableInterior {
			continue
		}
		row, err := c.payload(page, at, kind, schema)
		if err == nil && schema {
			err = c.addRoot(row)
		}
		if err != nil {
			return nil, err
		}
	}
	return pending, nil
}

// payload checks a cell's content and its overflow pages. It returns the content if whole is set.
func (c *checker) payload(page []byte, at int, kind byte, whole bool) (content []byte, err error) {
	size, n := varint(page[at:])
	at += n
	usable := uint64(c.usable)
	most, least := (usable-12)*64/255-23, (usable-12)*32/255-23
	if kind == tableLeaf {
		_, n = varint(page[at:]) // the row ID
		at, most = at+n, usable-35
	}
	local, link := size, 0
	if size > most {
		if local, link = least+(size-least)%(usable-4), 4; local > most {
			local = least
		}
	}
	end := at + int(local)
	if end+link > c.usable {
		return nil, errors.New("a cell is out of bounds")
	}
	if whole {
		content = append(content, page[at:end]...)
	}
	var overflow []byte
	for left, next := size-local, be.Uint32(page[end:]); left > 0; next = be.Uint32(overflow) {
		if overflow, err = c.read(next, overflow); err != nil {
			return nil, err
		}
		n := min(left, usable-4)
		left -= n
		if whole {
			content = append(content, overflow[4:4+n]...)
		}
	}
	return content, nil
}

// addRoot notes the root page in a row of the schema: the integer after three strings.
func (c *checker) addRoot(row []byte) error {
	at, n := varint(row)
	var serial uint64
	for column := range 4 {
		if serial >= 12 {
			at += min((serial-12)/2, uint64(len(row)))
		}
		var width int
		if serial, width = varint(row[n:]); width == 0 || column < 3 && serial < 12 {
			return errors.New("a row of the schema is invalid")
		}
		n += width
	}
	if serial == 0 || serial == 8 { // a view, a trigger or a virtual table
		return nil
	}
	if serial > 4 || at > uint64(len(row)) || at+serial > uint64(len(row)) {
		return errors.New("a row of the schema is invalid")
	}
	var root uint32
	for _, b := range row[at : at+serial] {
		root = root<<8 | uint32(b)
	}
	if root != 0 {
		c.roots = append(c.roots, root)
	}
	return nil
}

func (c *checker) freelist(trunk, want uint32) (err error) {
	var page []byte
	var found uint32
	for ; trunk != 0; trunk = be.Uint32(page) {
		if page, err = c.read(trunk, page); err != nil {
			return err
		}
		leaves := be.Uint32(page[4:])
		if leaves > uint32(c.usable/4-2) {
			return fmt.Errorf("page %d is not part of a freelist", trunk)
		}
		for i := range leaves {
			if err := c.claim(be.Uint32(page[8+4*i:])); err != nil {
				return err
			}
		}
		found += 1 + leaves
	}
	if found != want {
		return fmt.Errorf("its freelist has %d pages instead of %d", found, want)
	}
	return nil
}

// varint decodes SQLite's variable-length integer. The width is 0 if b is too short.
func varint(b []byte) (value uint64, width int) {
	for i, digit := range b {
		if i == 8 {
			return value<<8 | uint64(digit), 9
		}
		value = value<<7 | uint64(digit&0x7f)
		if digit < 0x80 {
			return value, i + 1
		}
	}
	return 0, 0
}
